"""Re-exports `ElasticIp`, which has moved to kairos_core, so that imports from earlier releases keep working."""

from kairos_sdk.engine.elastic_ip import ElasticIp

__all__ = ["ElasticIp"]
