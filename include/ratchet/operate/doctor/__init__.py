"""`ratchet doctor`: checks of servers, versions, privileges, topics and pipelines, with remedies."""
