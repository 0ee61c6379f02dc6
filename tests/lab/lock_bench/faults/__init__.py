"""What a bystander notices of another host's trouble, with real daemons beside etcd."""
