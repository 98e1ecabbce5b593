"""Batches: small replays that are computed and committed together with the claimed one before them.

Only the first replay of a batch, its lead, has a claim and an attempt. Its followers stay in the queue, and their
results stay in memory, until one database transaction commits all of them. A crash therefore leaves nothing of a
follower behind, and one that fails or has changed is left to a claim of its own, which reports any error.
"""
