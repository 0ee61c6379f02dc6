"""``dlm reset-once`` and ``dlm delete-counter`` remove only what they are for."""

DAY = 86_400


def test_reset_once_spares_a_counter(memory, dlm_says):
    counter = memory.connect("a").counter("x")
    counter.add(7)
    assert (dlm_says("reset-once", "x/counter")[0], counter.value) == (1, 7)


def test_only_reset_once_removes_a_job_that_is_named_like_a_counter(memory, dlm_says):
    assert memory.connect("a").once_per("x/counter", DAY, id)
    assert (dlm_says("delete-counter", "x")[0], dlm_says("reset-once", "x/counter")[0]) == (1, 0)
