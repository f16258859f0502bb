"""The released location of `ElasticIp`, which is now a public name of kairos_core."""

from kairos_core import ElasticIp

__all__ = ["ElasticIp"]
