"""The error message for a machine name that does not exist."""

import pytest

from kairos_core.cluster.machine_names import unknown_name_message


@pytest.mark.parametrize(
    ("text", "ending"),
    [
        ("nod-2", ". Did you mean node-2?"),
        ("NODE-1", ". Did you mean node-1?"),
        ("node-9", ". Did you mean node-1 or node-2?"),
        ("printer", ". Known machines: db, node-1, node-2"),
    ],
)
def test_the_message_suggests_the_nearest_name_or_lists_all_names(text: str, ending: str) -> None:
    assert unknown_name_message(text, ["node-2", "node-1", "db", ""]) == f"no machine is named '{text}'{ending}"


def test_the_message_escapes_and_shortens_the_names_of_peers() -> None:
    message = unknown_name_message("db", [f"\x1b{number:03}" + "x" * 250 for number in range(300)])
    assert message.isprintable()
    assert message.endswith(", 292 more")
    assert len(message) < 700
