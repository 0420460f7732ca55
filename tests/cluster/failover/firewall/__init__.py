"""Group commits from threads and tasks while firewalls partition a three-node cluster."""
