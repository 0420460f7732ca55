"""Send statements to one database: reads, writes, dry runs and locks. It knows no transaction."""
