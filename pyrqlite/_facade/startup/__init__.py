"""Redirection adds this directory to PYTHONPATH, so it must contain only `sitecustomize`."""
