"""Random sequences of corrections, whose jobs process the bytes that were sent.

Unlike the parent package's oracle, nothing here predicts what a command may refuse or leave out. The assertions compare
the records sent, the commands' reports and the visible rows. Each record must show the result of the last correction
that selected it. The ledger tells only when a transaction was committed, and not which records that commit selected.
"""
