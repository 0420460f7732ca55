"""The Django application on which the operations run."""
