"""What ``vsync recover`` does. ``docs/design/recovery.md`` has the reasons.

* ``sources`` reads the disks, the files and the reports of members.
* ``ranking`` says which of their copies may be the best one.
* ``plan`` turns that and the operator's wishes into what is to be installed.
* ``installing`` saves what will be replaced, installs the plan, and ends the loss.
"""
