"""The unit of vsyncd in a container."""

import sys

from tests.frameworks.pages import ROOT

DROP_INS = "/etc/systemd/system/vsyncd.service.d"
#: The source may lie in /tmp, which the unit hides.
SOURCE = f"""[Service]
BindReadOnlyPaths={ROOT} {sys.prefix}
RestartSec=0.1
Nice=0
"""


def unit(host, name):
    return host(f"systemctl show --value -p {name} vsyncd")
