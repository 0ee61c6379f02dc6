---
# Makes the hosts of the group "vsync" one cluster (docs/deploy.md). Run it again at any time, also with new hosts.
# The hosts need systemd, and either the Debian package or "vsync install".
#
#   vsync_secret    The join secret. Required. Keep it in Ansible Vault.
#   vsync_address   For each host: where the other hosts reach it. Default: ansible_host, or the inventory name.
#   vsync_expect    The fewest hosts that may found the cluster. Default: 3.
#   vsync_voters    For a fleet whose hosts come and go: how many nodes have a vote. Default: all. It applies when
#                   the cluster is founded; an existing cluster keeps its setting until "vsync autopilot set".
#   vsync_config    A template for /etc/vsync/vsyncd.toml that declares timers and lockspaces. Default: none.
#   vsync_options   A list of further arguments for "vsync up", such as [--remove-after, 1h].
#                   Give [--no-vote] to each host that must never vote.
#   vsync_wait      How long to wait for the cluster at the end. Default: 2m.
#   vsync_serial    How many hosts to set up at a time. Default: all. Set it with --extra-vars.

- name: Start the nodes
  hosts: vsync
  become: true
  gather_facts: false
  serial: "{{ vsync_serial | default('100%') }}"
  environment: &environment
    PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin  # sudo may omit /usr/local/bin
  vars: &variables
    # The seeds are the whole group, even with --limit, so that some of its hosts cannot found a second cluster.
    vsync_seeds: >-
      {% for host in groups['vsync'] | sort %}
      {{ hostvars[host].vsync_address | default(hostvars[host].ansible_host) | default(host) }}
      {% endfor %}
    vsync_up:
      - vsync
      - up
      - --json
      - --secret-file=/etc/vsync/join.secret
      - --seeds={{ vsync_seeds.split() | join(',') }}
      - --expect={{ vsync_expect | default(3) }}
      - --voters={{ vsync_voters | default(0) }}
  tasks:
    - name: Check that there is a join secret  # the next task hides its errors
      ansible.builtin.assert:
        that: vsync_secret is defined
        fail_msg: Set vsync_secret to the output of "openssl rand -hex 32", and use the same value in every run.
        quiet: true

    - name: Store the join secret
      ansible.builtin.copy:
        content: "{{ vsync_secret }}\n"
        dest: /etc/vsync/join.secret
        owner: root
        group: root
        mode: "0600"
      no_log: true
      diff: false

    # Without a marker, that file is the only sign that a host with an empty disk has been a node.
    - name: Keep the history of a configuration that vsync has written
      ansible.builtin.shell:
        cmd: "! grep -qs '^# The cluster manages its nodes' /etc/vsync/vsyncd.toml || touch /etc/vsync/vsyncd.toml.used"
      changed_when: false
      when: vsync_config is defined

    - name: Declare the cluster
      ansible.builtin.template:
        src: "{{ vsync_config }}"
        dest: /etc/vsync/vsyncd.toml
        owner: root
        group: vsync
        mode: "0640"
      when: vsync_config is defined

    # A new cluster needs all its hosts, and Ansible may not have reached the others yet. So this task does not wait.
    - name: Start the node
      ansible.builtin.command:
        argv: "{{ vsync_up + vsync_options | default([]) + ['--wait=0'] }}"
      register: vsync_started
      changed_when: vsync_started.rc == 0 and (vsync_started.stdout | from_json).changed

    - name: Show the warnings of vsync up
      ansible.builtin.debug:
        var: vsync_started.stderr_lines
      when: vsync_started.stderr | default('') != ''

- name: Wait for the cluster
  hosts: vsync
  become: true
  gather_facts: false
  environment: *environment
  vars: *variables
  tasks:
    - name: Wait until the node is ready
      ansible.builtin.command:
        argv: "{{ vsync_up + vsync_options | default([]) + ['--wait=' ~ vsync_wait | default('2m')] }}"
      register: vsync_ready
      changed_when: vsync_ready.rc == 0 and (vsync_ready.stdout | from_json).changed
