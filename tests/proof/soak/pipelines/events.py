from tests.proof.campaign.pipelines import events

PIPELINE = events.PIPELINE
