"""Programs that use job records and counters in the simulator, whose disks can hang and lose power."""

from tests.dlm.disks import DiskStage
from vsync.store.copies import Copy

ROOT, ANN, BOB = 0, 1001, 1002


class FactStage(DiskStage):
    def user(self, node=1, uid=ROOT, remote=False):
        program = self.program(node, remote)
        program.uid, program.client._connection.patience = uid, None
        return program

    def result(self, call):
        self.until(call.ended, 30)
        return call.result

    def once(self, use, node=1, uid=ROOT):
        """Return the result or the exception of ``use(client)`` in a program that then exits."""
        program = self.user(node, uid)
        result = self.call(program, lambda: use(program.client))
        self.call(program, program.client.close)
        return result

    def timed(self, use, node=1):
        """The same, and the seconds that the call took."""
        program, began = self.user(node), self.cluster.now
        call = self.begin(program, lambda: use(program.client))
        return self.result(call), call.ended_at - began

    def lose_most_copies(self):
        self.crash(1, 2, 3)
        for node in (1, 2):
            self.cluster[node].copies["facts"] = Copy(is_new=False)
        self.start(1, 2, 3)
        self.until(self.grants, 30)


def names_the_disks(error):
    return "disks of nodes n2, n3" in str(error)
