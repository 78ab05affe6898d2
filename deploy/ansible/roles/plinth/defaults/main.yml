---
# Required for the cluster:
#   plinth_cluster   its name
#   plinth_package   the .deb file, on the machine that runs Ansible
# Required for each machine:
#   plinth_address   the IP address at which other nodes and clients reach it
#   plinth_nodes     its nodes, at most one of each role: m1 is a metadata node, s1 a storage node, g1 a gateway

# Drives of the storage node, as /dev/disk/by-id/NAME. The first is mounted at /srv/plinth/NODE/d0, and so on: keep the order.
plinth_disks: []
# Those of them that are NVMe drives for small objects. If any machine has some, all other drives count as rotating.
plinth_nvme_disks: []
# The cluster's name once more. Without it no drive is formatted.
plinth_confirm: ""
# How drives with LUKS are unlocked at boot: tpm2, URLs of Tang servers, or both, with commas. Without it, drives are not encrypted.
plinth_encrypt: ""
# The PCRs that the TPM checks, such as "7".
plinth_tpm_pcrs: ""
# The thumbprints of these servers' keys.
plinth_tang_thumbprint: ""
# A file whose content opens the drives too, on the machine that runs Ansible. It may be in Ansible's vault.
plinth_recovery_key: ""
# Attests that the drives encrypt themselves, so that an enforced profile does not ask for dm-crypt. It counts when a node joins.
plinth_self_encrypting_drives: false
# Where health and metrics listen. They have no login.
plinth_health_address: 127.0.0.1
# Whether they speak HTTPS. It counts when a node is founded or joins, and when a playbook waits for it.
plinth_health_tls: false
# More settings as TOML text, by role: meta, storage, gateway.
plinth_settings: {}
# The machine's failure domain, such as its rack. It counts when a node is founded or joins.
plinth_domain: machine{{ plinth_nodes[0][1:] }}
# Whether gateways speak HTTPS, with certificates of the cluster's own CA. It counts when a gateway is founded or joins.
plinth_https: true
# Host names for these certificates, beside the machine's address.
plinth_s3_names: []
# More keys for the file of `plinth init --file`, such as {shards: 4}.
plinth_init_settings: {}
# Whether rolling_upgrade ends with `plinth upgrade finalize`, after which there is no way back.
plinth_finalize: false
# Whether to link /usr/share/plinth/sysctl.conf into /etc/sysctl.d.
plinth_sysctl: false
# Your own profile.toml, on the machine that runs Ansible, which then runs the operator's commands. Enforced roles need it.
plinth_profile: ""
# The folder with s3-ca.key, on the machine that runs the operator's commands. Without it, that of the profile.
plinth_s3_ca_dir: ""
# What the security officer reads who is asked to approve new nodes.
plinth_reason: "Ansible adds nodes"
# How long to wait for that approval.
plinth_approval_seconds: 3600
# How long the token for all new nodes of a run is valid.
plinth_token_minutes: 60
# Without plinth_profile: the machine that runs the founder's commands. Name another one with a metadata node while the first is down.
plinth_operator_host: "{{ plinth_meta_hosts | first }}"
# Codes of `plinth status` that don't hold up a playbook. M113: an upgrade is not finalized.
plinth_accepted_codes: [M113]
# How long to wait for a node to be ready, and for the cluster to be healthy.
plinth_wait_seconds: 600
# For collect_diag.
plinth_diag_folder: "{{ lookup('ansible.builtin.env', 'PWD') }}/plinth-diag"
plinth_diag_since: "-2h"
