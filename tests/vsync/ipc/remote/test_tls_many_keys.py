"""A node loads a long key list beside its ring."""

import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import pytest

from vsync.ipc.remote.key_changes import MAX_KEYS, certificate_of, new_pem
from vsync.ipc.remote.tls import node_context


@pytest.mark.long
def test_other_threads_run_while_the_longest_key_list_is_loaded():
    certificates = [ssl.PEM_cert_to_DER_cert(certificate_of(new_pem())) for _ in range(MAX_KEYS)]

    def longest_stall():
        """Return it as a share of the CPU time of the whole load."""
        with ThreadPoolExecutor(1) as pool:
            turns = [time.process_time()]
            loading = pool.submit(node_context, "", new_pem(), certificates)
            while not loading.done():
                time.sleep(0.001)
                turns.append(time.process_time())
        turns.append(time.process_time())
        assert loading.result().cert_store_stats()["x509"] == MAX_KEYS
        return max(later - earlier for earlier, later in pairwise(turns)) / (turns[-1] - turns[0])

    assert min(longest_stall() for _ in range(2)) < 0.5
