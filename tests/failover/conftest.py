from uuid import uuid4

import pytest

from .cluster import Cluster


@pytest.fixture
def cluster(scratch):
    with Cluster() as cluster:
        cluster.start(scratch / f"cluster-{uuid4().hex[:8]}")
        yield cluster
