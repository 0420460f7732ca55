"""A site with database servers and workers in three regions."""
