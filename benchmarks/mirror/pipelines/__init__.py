"""The spec package of the mirror benchmark."""
