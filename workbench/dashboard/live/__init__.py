"""Live page: watch and steer a running run."""
