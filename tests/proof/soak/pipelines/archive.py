from tests.proof.campaign.pipelines import archive

PIPELINE = archive.PIPELINE
