"""A service whose Metadata API predates topic ids."""

import pytest
from kafka.protocol.metadata import MetadataRequest

from ratchet.errors import SettingsError

REFUSAL = "such as Azure Event Hubs, are not supported"


def limit_to_metadata_5(client, monkeypatch):
    versions = type(client.admin.get_broker_version_data(1))
    negotiate = versions.api_version

    def up_to_metadata_5(self, request, *args, **kwargs):
        version = negotiate(self, request, *args, **kwargs)
        return min(version, 5) if request.API_KEY == MetadataRequest.API_KEY else version

    monkeypatch.setattr(versions, "api_version", up_to_metadata_5)


def test_a_service_without_topic_ids_is_reported_as_unsupported(client, make_topic, monkeypatch):
    topic = make_topic()
    limit_to_metadata_5(client, monkeypatch)
    with pytest.raises(SettingsError, match=REFUSAL):
        client.offsets(topic)


def test_it_is_also_refused_as_a_destination(client, sent, monkeypatch):
    limit_to_metadata_5(client, monkeypatch)
    with pytest.raises(SettingsError, match=REFUSAL):
        sent.run("a")
    assert sent.records() == []
