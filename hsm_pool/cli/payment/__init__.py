"""mhsm payment: manage the Payment HSM, show its status, and send it host commands."""
