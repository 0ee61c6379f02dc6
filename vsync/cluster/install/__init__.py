"""What a host needs beside the programs: the files for systemd and logrotate, man pages, shell completion."""
