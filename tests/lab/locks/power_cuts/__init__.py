"""Crashes all of three real daemons again and again, while programs use counters and at-most-once jobs.

No number and no job may repeat, and no confirmed addition may be lost. With ``--states`` the programs write to a
replicated dictionary instead, and are killed, too. SIGKILL does not drop the page cache, so the daemons delay each
write before it begins, and a kill loses it as a power cut would.
"""
