from tests.acceptance.pipelines import monthly

PIPELINE = monthly.PIPELINE
