"""Serves ``https://NAME.blob.core.windows.net`` of simulated storage accounts, in the cloud process.

==============  =====================================================================================
lookup          Tells the gateway whether a host belongs to a simulated account, and on which port.
endpoints       Responds to that lookup, and reads the accounts from Resource Manager.
server          Terminates TLS, and streams admitted requests to Azurite.
access          Authenticates and authorizes a request, and applies the customer-managed key's state.
operations      Classifies a request: the action that it needs, and whether it needs the key.
probes          Serves the service properties that Terraform reads, without Azurite.
backups         Decides where a Managed HSM's backup job may connect, and with which identity.
sas             Recognizes the shared access signatures that an account has signed.
appends         Writes diagnostic logs, and deletes the oldest ones.
emulators       Opens and closes the Azurite server of each account.
azurite         Finds and installs Microsoft's emulator, and runs the process of those servers.
==============  =====================================================================================
"""
