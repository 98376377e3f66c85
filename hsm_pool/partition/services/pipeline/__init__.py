"""The steps that all requests share: authentication, authorization, admission, transactions and audit."""
