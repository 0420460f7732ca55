"""Keep a copy of the database in a file of this machine, which `local` reads."""
