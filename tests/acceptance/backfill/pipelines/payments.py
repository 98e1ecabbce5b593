from examples.payment_totals import PIPELINE

__all__ = ["PIPELINE"]
