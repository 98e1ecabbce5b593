from tests.proof.campaign.pipelines import orders

PIPELINE = orders.PIPELINE
