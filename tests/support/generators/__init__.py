"""Random schemas and statements, for the model checker and for tests of plans and costs."""
