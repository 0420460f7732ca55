"""What a process and a connection remember of a database."""
