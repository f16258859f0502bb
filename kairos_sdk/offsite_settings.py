"""The section `p2p.offsite`, which the plugins that write the copy outside the cluster share.

Every agent loads this module to read its configuration, so it imports nothing that does the copying.

Plugins may share a section if they register the same class, so none has to ask another for the destination:

    register(NAME, MyJob, settings={"p2p.mine": MySettings, SECTION: OffsiteSettings})

A job that finds `destination` set imports `kairos_sdk.offsite`, and calls `Destination.from_settings` and
`IndexKey.from_settings`.
"""

from __future__ import annotations

from kairos_core.settings import SecretStr, Settings, setting

__all__ = ["OffsiteSettings"]

SECTION = "p2p.offsite"


class OffsiteSettings(Settings):
    """The section `p2p.offsite`. `kairos backup mirror` sets it on the machines that may write the copy."""

    destination: str = setting(
        default="",
        pattern=r"^(/[^\x00]*|s3://[^\x00@:/]+(/[^\x00]*)?)?$",
        description="Where the copy outside the cluster is: s3://BUCKET/PATH, or an absolute directory.",
    )
    endpoint: str = setting(default="", pattern=r"^(https?://[^\s@]+)?$", description="The URL of the S3 service.")
    region: str = setting(default="", description="The region of the bucket, if the S3 service needs one.")
    access_key: SecretStr | None = setting(default=None, description="The ID of the S3 access key.")
    secret_key: SecretStr | None = setting(default=None, description="The secret of the S3 access key.")
    ca: str = setting(default="", description="The certificate of the S3 service's private CA, as PEM text.")
    salt: str = setting(
        default="", pattern=r"^([0-9a-f]{2})*$", description="With the operator key, this gives index_key. Hexadecimal."
    )
    index_key: SecretStr | None = setting(default=None, description="Authenticates the copy's indexes. Hexadecimal.")
    cluster_file: SecretStr | None = setting(default=None, description="The cluster's file, signed and encrypted.")
    keep_all: bool = setting(default=False, description="Never delete anything from the copy.")
    volumes: bool = setting(default=True, description="Also copy the backups of the volumes.")
    limit_mbit: int = setting(default=0, ge=0, description="Megabits per second for uploads; 0 means no limit.")

    def __post_init__(self) -> None:
        if self.destination and bool(self.salt) != bool(self.index_key):
            raise ValueError("salt and index_key need each other. To set both, run: kairos backup mirror")
