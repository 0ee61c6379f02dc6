"""Every feature through every interface, beside etcd and ZooKeeper in the same run."""
