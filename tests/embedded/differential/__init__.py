"""The same requests to the embedded server and to a real rqlited."""
