"""The help, input and output of `ratchet.commands`."""
