"""The principals and credentials of the simulated Entra ID tenant."""
