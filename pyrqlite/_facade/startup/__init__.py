"""The folder that a redirection puts on PYTHONPATH. It must hold no other module than `sitecustomize`."""
