"""Four of the campaign's pipelines, and one with lake upkeep and automatic pruning."""
