"""What the operator knows about the machines, and wants them to be."""

from typing import NamedTuple

from tests.machines.random_operator.judge import Judge


class Past(NamedTuple):
    """What was on the disk of a machine when it was taken out of service."""

    key: int  #: ``Site.key`` at that time
    peers: frozenset  #: the addresses of the other nodes


class Site:
    """A round begins with a healthy cluster, has one or more operations, and ends with a repair."""

    def __init__(self, rig, random, transport, size, autopilot=False):
        self.rig, self.random, self.transport = rig, random, transport
        self.autopilot = autopilot  #: the cluster was founded by ``vsync up``, and admits hosts by itself
        create = rig.founded if autopilot else rig.cluster
        self.nodes = create([f"m{number + 1}" for number in range(size)], f"--transport {transport}")
        self.strays = []  #: machines that are on and have a node's files, but are not wanted
        self.spares = []  #: machines that are off and were cleared
        self.retired = {}  #: the ``Past`` of each removed or replaced machine that is off
        self.lines = {}  #: by which ``vsync join`` line a machine has joined
        self.key = 0  #: counts the changes of the cluster key
        self.backup = rig.folder / "first.backup"
        self._addresses = 100
        self.judge = Judge(rig)
        self.nodes[0].must(f"vsync clients add app --user 4000 --output {self.judge.key}")
        self.nodes[0].must(f"vsync backup {self.backup}")
        for machine in self.nodes:
            self.judge.watch(machine)
        self._locks, self.involved, self.kept_quorum = {}, [], True
        self.next_round()

    def next_round(self):
        """Judge the round that has ended."""
        locks = self.judge.check_service(self.nodes)
        self.judge.check_safety()
        for machine, before in self._locks.items():
            if self.kept_quorum and machine not in self.involved:
                assert locks[machine] == before, f"needless loss on {machine}: {before} became {locks[machine]}"
        self._locks = locks
        for machine in self.nodes:  # a node that other tests starve would be evicted, and lose its locks
            machine.prioritize_daemon()
        self._past = Past(self.key, frozenset(machine.address for machine in self.nodes))
        self.involved = []  #: machines whose programs may lose locks
        self.kept_quorum = True  #: the other machines always had a majority of the votes
        self.gone = set()  #: names of nodes whose machines will not return
        self.unusable = set()  #: nodes that have no disk or no key with which they could vote
        self.cut_off, self.firewalled = set(), set()
        self.old_addresses = {}  #: of the machines that are to get them back
        self.all_moved = False
        self.read_up_to = len(self.rig.transcript)  #: earlier output asks for nothing more

    # Choices

    @property
    def sound(self):
        """The nodes whose disks can carry the cluster on."""
        return [machine for machine in self.nodes if machine not in self.unusable]

    @property
    def running(self):
        return [machine for machine in self.nodes if machine.is_on]

    @property
    def untouched(self):
        return [machine for machine in self.nodes if machine not in self.involved]

    def pick(self, machines):
        return self.random.choice(list(machines))

    def chance(self, probability=0.5):
        return self.random.random() < probability

    def new_name(self):
        return f"m{len(self.rig.machines) + 1}"

    def new_address(self, subnet=0):
        self._addresses += 1
        return f"10.{subnet}.0.{self._addresses}"

    def up_line(self, options=""):
        """Return the line of a playbook. Its seeds name all machines that should be nodes."""
        return self.rig.up_line(self.nodes, f"--expect 3 --transport {self.transport} {options}")

    def is_calm(self, but=None):
        """Return whether this round has touched no other machine, so that documented commands have to succeed."""
        return all(machine is but for machine in self.involved)

    def member(self, but=None):
        """Return a node that has the quorum, if there is one."""
        candidates = (*self.untouched, *self.sound)
        return next((each for each in candidates if each is not but and each.is_on and each.is_primary()), None)

    # Changes

    def involve(self, *machines):
        """Note that these machines are about to fail or stop without handing over their votes."""
        self.involved += machines
        votes = self.untouched[0].votes() if self.untouched else {}
        self.kept_quorum &= 2 * sum(votes.get(machine.name, 0) for machine in self.untouched) > sum(votes.values())

    def power_on(self, machine):
        machine.power_on()
        self.judge.watch(machine)

    def boot(self, machine):
        self.power_on(machine)
        return machine.boot()

    def renumber(self, machine, address):
        machine.renumber(address)
        if machine.is_on:
            self.judge.watch(machine)

    def retire(self, machine):
        """Switch a node off for good. It keeps its disk."""
        machine.power_off()
        self.nodes.remove(machine)
        self.retired[machine] = self._past._replace(peers=self._past.peers - {machine.address})

    def shelve(self, machine):
        """Switch off a machine that was cleared."""
        machine.power_off()
        (self.nodes if machine in self.nodes else self.strays).remove(machine)
        self.spares.append(machine)

    def bring_back(self, machine):
        """Power on a machine that was out of service, with a name and an address that no other one uses."""
        others = self.nodes + self.strays
        while machine.name in {other.name for other in others} | self.gone:
            machine.name += "x"
        if machine.address in {other.address for other in others} | self._past.peers:
            machine.renumber(self.new_address())
        self.power_on(machine)


def has_state(machine):
    return (machine.dir / "state/key_store/present").exists()
