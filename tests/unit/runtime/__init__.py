"""The modules at the top of the package: errors, extras, logs and patches."""
