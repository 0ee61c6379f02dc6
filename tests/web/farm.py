"""A render farm: an election with standbys, a full semaphore, a periodic job and a chain of ordinary waits."""

import threading
from contextlib import suppress

import dlm
from tests.waiting import until


def in_background(call):
    def wait():
        with suppress(dlm.DLMError):
            call()

    threading.Thread(target=wait, daemon=True).start()


def start_farm(programs, a, b, c):
    """Return what must stay referenced. ``mailer`` is the last victim, and ``leader`` blocks nobody."""
    leader, one, two, three = (
        programs.start(url, name)
        for url, name in ((a, "leader"), (a, "render-1"), (b, "render-2"), (b, "render-3"))
    )
    held = [leader.election("janitor").campaign(), two.acquire("catalogue"), three.acquire("stock/tea")]
    for standby in (one, two, three):
        in_background(standby.election("janitor").campaign)
    until(lambda: len(leader.contenders("janitor/leader") or ()) == 3, "the standbys")
    held += [each.semaphore("gpus", 2).acquire() for each in (one, two)]
    for _ in range(4):
        in_background(three.semaphore("gpus", 2).acquire)
    in_background(lambda: three.acquire("catalogue"))
    until(lambda: len(leader.contenders("gpus/permits") or ()) == 4 and leader.contenders("catalogue"), "the waits")
    shop = programs.start(c, "shop-web", ["orders"])
    for _ in range(3):
        in_background(lambda: shop.acquire("stock/tea"))
    until(lambda: len(leader.contenders("stock/tea") or ()) == 3, "the shop")
    programs.start(c, "mailer", wants="orders")
    leader.once_per("bill", 86_400, lambda held: None)
    return held
