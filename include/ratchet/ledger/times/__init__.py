"""Time ranges, the event times of transactions, and the progress of closing periods."""
