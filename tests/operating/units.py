"""The unit of vsyncd in a container."""

import sys

from tests.frameworks.pages import ROOT
from tests.operating.container import ENV

DROP_INS = "/etc/systemd/system/vsyncd.service.d"
#: The source may lie in /tmp, which the unit hides.
SOURCE = f"""[Service]
BindReadOnlyPaths={ROOT} {sys.prefix}
Environment=PYTHONPYCACHEPREFIX={ENV["PYTHONPYCACHEPREFIX"]}
RestartSec=0.1
Nice=0
"""


def unit(host, name):
    return host(f"systemctl show --value -p {name} vsyncd")
