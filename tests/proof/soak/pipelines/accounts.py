from tests.proof.campaign.pipelines import accounts

PIPELINE = accounts.PIPELINE
