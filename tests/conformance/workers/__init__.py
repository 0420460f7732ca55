"""A Django application under real workers, with their greenlets, threads and signals."""
