"""The readers of formats that earlier releases have stored. Pure.

All other code writes and knows only the newest version of a format. The exceptions are the key store and the join
secret, because keys depend on their exact bytes. For lock recordings see ``dlm.table.copies.recording``.
"""
