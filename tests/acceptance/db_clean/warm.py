from tests.acceptance.pipelines import warm

PIPELINE = warm.PIPELINE
