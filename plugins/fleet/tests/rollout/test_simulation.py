"""Simulates rollouts with the production rules, under crashes, partitions, two operators and a hostile worker.

In the end, one machine may be permanently lost. Each machine sees the others' states with a random delay.
`KAIROS_ROLLOUT_SEEDS` sets the number of seeds.
"""

import os
import random
from dataclasses import replace

import pytest
from kairos_fleet.rollout import lock, rules, summary, view
from kairos_fleet.rollout.order import Mode, Order, key_of
from kairos_fleet.rollout.planning import Machine, plan_batches
from kairos_fleet.rollout.rules import Need, Work
from kairos_fleet.rollout.state import Phase, Progress, State, Step, Turn, decode, encode

from kairos_core import PeerId

pytestmark = pytest.mark.simulation

SEEDS = int(os.environ.get("KAIROS_ROLLOUT_SEEDS", "25"))
STEPS_WITH_FAULTS, ROUNDS_WITHOUT_FAULTS = 700, 400


class Node:
    def __init__(self, number, is_master, draw):
        self.peer, self.name, self.is_master = PeerId(draw.randbytes(32)), f"node-{number}", is_master
        self.state, self.orders, self.seen = State(), {}, {}
        self.history = []  # the published states
        self.is_on, self.side = True, 0
        self.is_down = False  # a turn has stopped its Kubernetes
        self.minor, self.wants_local_turn, self.started = 33, False, set()


class World:
    def __init__(self, seed):
        self.draw = draw = random.Random(seed)
        masters = draw.choice((1, 3, 3))
        self.nodes = [Node(number, number < masters, draw) for number in range(masters + draw.randint(1, 4))]
        self.masters, self.cordoned, self.serial = self.nodes[:masters], set(), 0
        self.hostile = self.nodes[-1] if draw.random() < 0.3 else None
        self.honest = [node for node in self.nodes if node is not self.hostile]
        self.failure_rate, self.failed, self.signed = draw.choice((0, 0.1, 0.3)), set(), {}
        self.granted = {}  # for each attempt, the machines that got a turn from a master

    def view_of(self, node):
        return view.View(
            me=node.peer,
            orders={kind: order for kind, (_, order) in sorted(node.orders.items())},
            names={each.peer: each.name for each in self.nodes},
            alive=frozenset(each.peer for each in self.nodes if each.is_on and each.side == node.side),
            masters=frozenset(each.peer for each in self.masters),
            states={other.peer: other.history[at] for other, at in node.seen.items()},
            is_ready=not node.is_down,
            is_down=node.is_down,
            has_cordons=bool(self.cordoned),
            wants_local_turn=node.wants_local_turn,
        )

    def save(self, node, state):
        before, node.state = node.state, state
        node.history.append(decode(encode(state)))
        if (turn := state.turn) and turn.phase is Phase.APPLY and turn != before.turn:
            attempt, latest = (turn.id, turn.attempt), self.signed[turn.kind][1]
            has_lock = not any(latest.is_skipped(each.peer) for each in self.masters)  # else two masters may lead
            is_halted = has_lock and attempt in self.failed and attempt == (latest.id, latest.attempt)
            assert not is_halted, "a halted rollout touched a further machine"
            self.granted.setdefault(attempt, set()).update(turn.machines)
        if state.active and not before.active:
            granted = self.granted.get((state.active.id, state.active.attempt), ())
            assert node.peer in granted, "a machine changed without a turn from a master"

    def decide(self, node):
        for _ in range(20):
            state = rules.decide(self.view_of(node), node.state)
            if state == node.state:
                return
            self.save(node, state)
        raise AssertionError("the state never settles")

    def work(self, node, has_faults):
        if node.state.turn and node.state.turn.phase is Phase.LOCAL:
            node.is_down = node.wants_local_turn = not node.is_down
        tasks = sorted(rules.tasks_of(self.view_of(node), node.state), key=repr)
        node.started &= set(tasks)
        for task in self.draw.sample(tasks, min(1, len(tasks))):
            rate = self.failure_rate / (1 if task.work is Work.APPLY else 8)
            self.run(node, task, has_faults and self.draw.random() < rate)
        assert sum(master.is_down for master in self.masters) <= 1, "two masters are down"
        oldest = min(master.minor for master in self.masters)
        assert all(each.minor <= oldest for each in self.honest if not each.is_master), "a kubelet is too new"

    def run(self, node, task, fails):
        if task.work in (Work.WAIT, Work.WAIT_FOR_PREPARATION, Work.WAIT_FOR_MASTERS) and not fails:
            return
        if task.work is Work.APPLY and task not in node.started:
            node.is_down = True
            node.started.add(task)
            return
        if task.work is Work.CORDON and (task.machines or (not fails and self.draw.random() < 0.7)):
            self.cordoned = set(task.machines)  # a restore may bring back a cordon, so even a success may leave one
        if task.work is Work.APPLY and not fails and task.kind == "kubernetes":
            node.minor = node.state.active.target["minor"]
        if task.work is Work.REVERT or (task.work is Work.APPLY and not fails):
            node.is_down = False
        is_skipped = task.kind in self.signed and self.signed[task.kind][1].is_skipped(node.peer)
        is_turn = task.work is not Work.WAIT_FOR_MASTERS  # a master that holds no lock cannot stop the next turn
        if (task.work is Work.REVERT and not is_skipped) or (fails and task.machines and is_turn):
            self.failed.add((task.id, task.attempt))
        need = self.draw.choice((Need.TURN, Need.DRAIN))
        self.save(node, rules.finish(node.state, task, "it broke" if fails else "", need))
        if task.work is Work.CORDON and fails and not task.machines:
            seen = replace(self.view_of(node), states={node.peer: node.history[-1]})
            assert list(summary.cordon_findings(seen)), "a failed uncordon is silent"

    def gossip(self, node, other, has_faults):
        if other.is_on and other.side == node.side and other is not node:
            for kind, signed in other.orders.items():
                node.orders[kind] = max(signed, node.orders.get(kind, signed), key=lambda each: each[0])
            if other.history:
                last = len(other.history) - 1
                node.seen[other] = self.draw.randint(node.seen.get(other, 0), last) if has_faults else last

    def sign(self, node, order):
        self.serial += 1
        node.orders[order.kind] = self.signed[order.kind] = (self.serial, order)

    def operate(self, node):
        """Pause, resume, abort, skip a machine or start a rollout, knowing only what this node knows."""
        kind = self.draw.choice(("kubernetes", "restart"))
        if kind in node.orders and self.draw.random() < 0.85:
            order = node.orders[kind][1]
            mode = self.draw.choice((Mode.RUNNING,) * 6 + (Mode.PAUSED, Mode.ABORTED))
            is_retry = mode is Mode.RUNNING and (
                order.mode is Mode.ABORTED or view.halt_reason(self.view_of(node), order)
            )
            if self.draw.random() < 0.15:
                order = skipping(order, self.draw.choice(self.nodes))
            self.sign(node, replace(order, mode=mode, attempt=self.serial + 2 if is_retry else order.attempt))
            return
        machines = [
            Machine(peer=each.peer, name=self.draw.choice("abc"), is_master=each.is_master)
            for each in self.nodes
            if kind != "kubernetes" or self.draw.random() < 0.8  # the others have joined later
        ]
        batches = plan_batches(machines, canary=kind == "restart", size=self.draw.randint(1, 2))
        flags = dict.fromkeys(("is_lasting", "masters_first", "needs_backup"), kind == "kubernetes")
        keys = tuple(" ".join(key_of(each.peer) for each in batch) for batch in batches)
        self.sign(
            node, Order(kind=kind, id=str(self.serial), title="", time=0, batches=keys, target={"minor": 34}, **flags)
        )

    def lie(self, node):
        """Publish a false state: that of a ready master that holds the lock and gives every machine its turn."""
        everyone, step = tuple(each.peer for each in self.nodes), self.draw.choice((Step.DONE, Step.PREPARED))
        progress = {kind: Progress(order.id, order.attempt, step) for kind, (_, order) in node.orders.items()}
        for kind, (_, order) in node.orders.items():
            turn = Turn(Phase.APPLY, kind, order.id, order.attempt, everyone)
            node.history.append(State(progress=progress, turn=turn, ticket=1, highest=10**6, is_ready=True))

    def disturb(self, node):
        chance = self.draw.random()
        if chance < 0.01:
            node.is_on, node.started = False, set()
        elif chance < 0.02:
            node.side = 1
        elif chance < 0.17:
            node.is_on, node.side = True, 0
        elif chance < 0.19:
            self.operate(node)
        elif chance < 0.20 and node.is_master:
            node.wants_local_turn = True

    def step(self, node, has_faults):
        for other in self.nodes if node.is_on else ():
            if not has_faults or self.draw.random() < 0.7:
                self.gossip(node, other, has_faults)
        if node is self.hostile and has_faults:
            self.lie(node)
        elif node.is_on:
            self.decide(node)
            self.work(node, has_faults)
            self.decide(node)

    def settle(self):
        """Repair the faults, resume the rollouts unless they were aborted, and check that they end cleanly.

        One machine may stay off. The operator then aborts the rollouts, or skips it if that is enough.
        """
        lost = self.draw.choice([None, self.draw.choice(self.honest)])
        lost = None if self.masters == [lost] else lost
        for node in self.nodes:
            node.is_on, node.side = node is not lost, 0
        for _, order in list(self.signed.values()):
            self.sign(next(each for each in self.nodes if each.is_on), self.last_word(order, lost))
        quiet = 0
        for _ in range(ROUNDS_WITHOUT_FAULTS):
            before = [len(node.history) for node in self.nodes]
            for node in self.nodes:
                self.step(node, has_faults=False)
            quiet = quiet + 1 if before == [len(node.history) for node in self.nodes] else 0
            if quiet > 20:
                break
        assert not self.cordoned, "a node stays cordoned"
        running = [node for node in self.honest if node is not lost]
        assert not any(node.is_down or node.state.turn for node in running), "a turn never ends"
        for _, order in self.signed.values():
            steps = {node.state.progress[order.kind].step for node in running if order.applies_to(node.peer)}
            assert order.mode is Mode.ABORTED or steps <= {Step.DONE}, "a rollout never ends"

    def last_word(self, order, lost):
        if order.mode is Mode.ABORTED or (lost and self.draw.random() < 0.5):
            return replace(order, mode=Mode.ABORTED)
        if lost and lost.is_master and order.masters_first:
            return replace(order, mode=Mode.ABORTED)
        for node in self.masters if lost in self.masters else [lost] if lost else ():
            order = skipping(order, node)
        return replace(order, mode=Mode.RUNNING, attempt=self.serial + 2)


def skipping(order, node):
    is_refused = node.is_master and order.masters_first
    return order if is_refused else replace(order, skipped=f"{order.skipped} {key_of(node.peer)}")


def simulate(seed):
    """Run one world, and return the number of turns in it."""
    world = World(seed)
    for _ in range(world.draw.randrange(STEPS_WITH_FAULTS)):
        node = world.draw.choice(world.nodes)
        world.disturb(node)
        world.step(node, has_faults=True)
    world.settle()
    return sum(map(len, world.granted.values()))


def simulate_seeds(seeds):
    for seed in range(seeds):
        try:
            yield simulate(seed)
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error


@pytest.mark.timeout(3600)
def test_simulated_rollouts_violate_no_invariant():
    assert sum(simulate_seeds(SEEDS)) > 3 * SEEDS


def trusts_every_member(seen, progress):
    turns = filter(None, (state.turn for state in seen.states.values()))
    return any(turn.phase is Phase.APPLY and seen.me in turn.machines and progress.is_for(turn) for turn in turns)


def ignores_unplanned_masters(seen, order, remaining=view.remaining):
    return remaining(seen, replace(order, masters_first=False))


def never_retries_uncordon(seen, wanted=rules._wanted_turn):
    return wanted(replace(seen, has_cordons=False))


@pytest.mark.parametrize(
    ("module", "name", "mutant", "violation"),
    [
        (lock, "is_held", lambda seen, state: state.ticket > 0, "two masters are down"),
        (view, "remaining", ignores_unplanned_masters, "a kubelet is too new"),
        (rules, "_wanted_turn", never_retries_uncordon, "a node stays cordoned"),
        (rules, "_halted", lambda state, order, reason: state, "a halted rollout touched a further machine"),
        (rules, "_has_turn", trusts_every_member, "without a turn from a master"),
        (rules, "_is_given_up", lambda seen, peer, turn: False, "a node stays cordoned|a turn never ends"),
        (rules, "_cordon_remains", lambda state, turn, error: state, "a failed uncordon is silent"),
        (rules, "_with_needed_masters", lambda seen, turn: seen, "a node stays cordoned|a rollout never ends"),
    ],
    ids=[
        "no lock",
        "workers first",
        "no cleanup",
        "halts are forgotten",
        "any member gives turns",
        "waits for a lost worker",
        "hides a cordon",
        "waits for a lost master",
    ],
)
def test_the_rollout_simulation_catches_a_known_bug(monkeypatch, module, name, mutant, violation):
    monkeypatch.setattr(module, name, mutant)
    with pytest.raises(AssertionError, match=violation):
        sum(simulate_seeds(1000))
