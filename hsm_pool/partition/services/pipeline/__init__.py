"""The steps that all requests share: authentication, authorization, queuing, transactions and auditing."""
