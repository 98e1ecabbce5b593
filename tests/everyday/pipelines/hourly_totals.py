from examples.hourly_totals import PIPELINE as PIPELINE
