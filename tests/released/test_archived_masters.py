"""0.7.0 takes every value from a batch in which today's Kairos also republishes a list of masters."""

from kairos_core.ledger.entry import LEASE
from kairos_core.ledger.ledger import Ledger, draft
from tests.gossip.test_republisher import AUTHOR, LATE, NETWORK, NOW, Member, write
from tests.released.sources import ask, unpack

READER = """
import json, sys
from kairos_core.ledger.ledger import Ledger
ledger, now = Ledger(b"n" * 16), float(sys.argv[1])
for raw in sys.argv[2:]:
    ledger.take(bytes.fromhex(raw), now)
print(json.dumps([ledger.get("values", "site", now).content, ledger.drops]))
"""


def test_a_republished_list_of_masters_costs_an_older_node_no_value(tmp_path):
    member = Member("today")
    place = ("assignments", f"kairos-1/{AUTHOR.peer_id}")
    member.ledger.take(Ledger(NETWORK).write(AUTHOR, draft(AUTHOR.peer_id, *place, {"epoch": 1}), NOW).entry.raw, NOW)
    write([member], {"site": "home"})
    member.republish([], LATE)
    [batch] = member.batches(LATE)

    later = NOW + 1.5 * LEASE
    assert ask(unpack("0.7.0", tmp_path), "-c", READER, str(later), batch.raw.hex()) == ["home", {}]
    newcomer = Ledger(NETWORK)
    newcomer.take(batch.raw, later)
    assert newcomer.get(*place, later).content == {"epoch": 1}
