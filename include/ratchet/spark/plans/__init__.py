"""Checks that a DataFrame transform works record by record, from the text of its analyzed plan."""
