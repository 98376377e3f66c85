"""A generated search of operators' histories: whole partitions, the controller and two regions."""
