"""The audit log's records and exports, as their readers see them."""
