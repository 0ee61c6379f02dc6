# shellcheck shell=bash
# Installs what the steps of .ci/run need. Any failure stops the run.

# The README names Debian, so its Python goes first. It is also an optimised build, which saves minutes.
if /usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2> /dev/null; then
  PATH=/usr/bin:$PATH
fi

fail() {
  echo ".ci/run: $1" >&2
  exit 1
}

declare -A installed
need() {  # runs install_NAME once for each name
  local name
  for name; do
    if [ -z "${installed[$name]:-}" ]; then
      "install_$name"
      installed[$name]=1
    fi
  done
}

apt_install() (  # Debian packages; only the missing ones need root
  missing=()
  for package; do
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2> /dev/null)" = installed ] || missing+=("$package")
  done
  [ ${#missing[@]} -gt 0 ] || exit 0
  [ "$(id -u)" = 0 ] || fail "run this as root, or install these Debian packages first: ${missing[*]}"
  # The installation must not start any of them as a service of this machine. Debian asks this program first.
  policy=/usr/sbin/policy-rc.d
  if [ ! -e $policy ]; then
    trap 'rm -f $policy' EXIT
    printf '#!/bin/sh\nexit 101\n' > $policy
    chmod 755 $policy
  fi
  options=(-qq -y --no-install-recommends -o Acquire::Retries=2 -o DPkg::Lock::Timeout=60)
  timeout 300 apt-get "${options[@]}" update
  DEBIAN_FRONTEND=noninteractive timeout 900 apt-get "${options[@]}" install "${missing[@]}"
)

conda_install() {  # a directory in .venv, then packages of conda-forge
  command -v micromamba > /dev/null || fail "micromamba is needed for ${*:2}: install it, and put it on PATH"
  rm -rf ".venv/$1"
  timeout 300 micromamba create -q -y -p "$PWD/.venv/$1" -c conda-forge "${@:2}"
}

install_venv() {
  python3 -c 'import ensurepip, venv' 2> /dev/null || apt_install python3-venv
  python3 -m venv .venv
  .venv/bin/pip install -q 'uv==0.13.*'
}

uv_install() {  # a Python, then the arguments of "pip install". With pip itself, the extras take minutes
  timeout 600 .venv/bin/uv pip install -q --link-mode copy --python "$@"
}

install_extras() {
  need venv
  uv_install .venv -e '.[test,lint,packages,peers,frameworks,fuzz,tooz-tests,truststore-tests]'
}

install_tools() {  # for single live tests, and kept apart from the other packages
  need venv
  conda_install compose docker-compose=5.5
  conda_install actionlint actionlint=1.7
  uv_install .venv --upgrade --target .venv/eventlet 'eventlet==0.41.*'  # once imported it warns of forks
  local oldest
  oldest=$(sed -n 's/^tooz = \["tooz>=\([0-9.]*\)".*/\1/p' pyproject.toml)
  # It does not load with the newest oslo.utils, so it gets that of Debian 13.
  uv_install .venv --no-deps --upgrade --target .venv/oldest-tooz "tooz==$oldest" oslo.utils==8.2.0
}

install_pythons() {  # for tests/pythons. They get no optional package, like that of a user who follows the README
  need venv
  local name
  conda_install newest 'python>=3.14'
  for name in 3.12 3.13 3.14; do conda_install "python$name" "python=$name"; done
  for name in newest python3.{12,13,14}; do uv_install "$PWD/.venv/$name/bin/python" -e '.[test]'; done
  uv_install "$PWD/.venv/newest/bin/python" --upgrade --target .venv/newest-extras anyio asgiref greenlet trio
}

install_platforms() {  # for tests/platforms
  need venv
  apt_install etcd-server git iproute2 iptables libdevmapper1.02.1 libseccomp2 openssl util-linux
  # Compose 5 cannot build images with the Docker engine of Debian 12.
  conda_install platforms kubernetes-{server,client}=1.34 coredns docker-compose=2.40
  # Installing these would replace a Docker that the machine already has, so they are only unpacked.
  (
    cd .venv/platforms
    timeout 300 apt-get -qq -o DPkg::Lock::Timeout=60 update
    timeout 300 apt-get -qq -o APT::Sandbox::User=root download docker.io containerd runc containernetworking-plugins
    for package in *.deb; do dpkg --extract "$package" . && rm "$package"; done
  )
}

install_programs() {
  local packages=(
    iproute2 nftables util-linux bubblewrap bindfs               # networks, containers and disks that fail
    corosync libcpg4 redis-server etcd-{server,client} zookeeper # peers
    systemd cron man-db logrotate zsh fish prometheus jq ctdb    # programs that work with ours
    fence-agents chromium chromium-driver haproxy postgresql
    strace                                                       # counts the system calls of daemons
    build-essential debhelper pybuild-plugin-pyproject lintian   # tests/packages
    curl git openssl procps python3-{hatchling,click,cryptography,msgpack,rich,structlog,tzlocal,zmq}
  )
  command -v node > /dev/null || packages+=(nodejs)
  command -v java > /dev/null || packages+=(default-jre-headless)
  python3 -c 'import test.lock_tests' 2> /dev/null ||  # for tests/frameworks/test_cpython.py
    packages+=("$(python3 -c 'import sys; print("libpython%d.%d-testsuite" % sys.version_info[:2])')")
  apt_install "${packages[@]}"
}
