"""The security-domain, ceremony, officers and attest commands."""
