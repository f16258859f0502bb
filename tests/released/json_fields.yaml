# The fields that scripts read from --json, by the release that first printed them, and by type. The paths are jq's.
# test_the_release_itself_meets_the_expectations checks this list against those releases.

0.3.0:
  kairos backup create:
    array: .copies
    number: .size .time
    string: .copies[].name .copies[].peer .id
  kairos backup list:
    array: .[].copies
    number: .[].size .[].time
    string: .[].copies[].name .[].copies[].peer .[].id .[].sha256 .[].snapshot.cluster_uid .[].snapshot.engine
      .[].snapshot.kind .[].snapshot.node_name .[].snapshot.version
  kairos backup verify:
    array: .copies
    boolean: .decrypted
    string: .copies[].name .copies[].problem .id
  kairos doctor:
    string: .[].check .[].message .[].remedy .[].verdict
  kairos image list:
    array: .[].architectures .[].copying .[].holders .[].problems
    number: .[].size .[].time
    string: .[].digest .[].name .[].reference .[].state
  kairos operator show:
    string: .[].file .[].key
  kairos role list:
    boolean: .[].alive
    string: .[].address .[].name .[].peer .[].role
  kairos rollout status:
    array: .[].machines
    boolean: .[].can_undo .[].has_completed
    number: .[].attempt .[].time
    string: .[].id .[].kind .[].machines[].name .[].machines[].reason .[].machines[].step .[].message .[].status
      .[].title
  kairos status:
    array: .machines .plugins .warnings
    boolean: .machines[].alive .machines[].has_voted .me.alive .me.has_voted
    number: .entries .expected .generation .milestones.attached .milestones.discovered .milestones.started .needed
      .quorum
    string: .cluster_id .digest .facts.backup .facts.certs .facts.versions .guarantee .machines[].address
      .machines[].arch .machines[].engine .machines[].kind .machines[].message .machines[].name .machines[].os
      .machines[].path .machines[].path_reason .machines[].peer .machines[].relayed_by .machines[].role
      .machines[].state .machines[].underlay .machines[].version .me.address .me.arch .me.engine .me.kind .me.message
      .me.name .me.os .me.path .me.path_reason .me.peer .me.relayed_by .me.state .me.version .nat .network_hash
      .network_id .phase .plugins[].chosen .plugins[].distribution .plugins[].kind .plugins[].name .plugins[].reason
      .plugins[].state .plugins[].version .verdict.check .verdict.message .verdict.remedy .verdict.verdict
  kairos validate:
    array: .errors .files .warnings
    boolean: .valid
  kairos volume list:
    array: .[].backup.holders
    number: .[].backup.frozen_ms .[].backup.size .[].backup.time
    string: .[].backup.id .[].backup.live .[].backup.node .[].claim .[].node .[].path .[].state
  kairos volume list shop/db:
    array: .[].holders
    number: .[].frozen_ms .[].size .[].time
    string: .[].id .[].live .[].node

0.4.0:
  kairos backup list --outside:
    boolean: .is_late
    number: .age_seconds .time
    string: .backup .destination .summary
  kairos doctor:
    array: .[].commands
    string: .[].code .[].subject
  kairos image list:
    array: .[].held_by .[].used_by.workloads
    number: .[].used_by.count
    string: .[].image
  kairos notify list:
    array: .destinations .destinations[].problems .destinations[].senders .in_use
    boolean: .destinations[].is_tested
    number: .destinations[].delivered .destinations[].silence_after .muted.node-2 .time
    string: .cluster .destinations[].format .destinations[].id .destinations[].name .destinations[].test
  kairos open:
    array: .[].addresses .[].claims .[].commands .[].images .[].nodes .[].paths .[].workloads
    boolean: .[].has_certificate
    string: .[].backup.state .[].host .[].https_code .[].https_problem .[].https_remedy .[].kind .[].name .[].namespace
      .[].paths[].path .[].paths[].reason .[].paths[].service .[].paths[].state .[].reason .[].remedy .[].service
      .[].state .[].url
  kairos rollout status:
    boolean: .[].is_waiting
  kairos status:
    array: .activities .findings .verdict.commands
    string: .verdict.code .verdict.subject
  kairos volume files shop/docs --backup 3f9a0c1d:
    number: .[].size .[].time
    string: .[].path .[].target .[].type
  kairos volume list:
    array: .[].group
    boolean: .[].backup.is_by_owner .[].backup.is_credible
    string: .[].backup.author .[].backup.before_break .[].backup.break_reason .[].backup.digest .[].backup.group
      .[].backup.kind .[].backup.missing .[].failure
  kairos volume list shop/db:
    boolean: .[].is_by_owner .[].is_credible
    string: .[].author .[].before_break .[].break_reason .[].digest .[].group .[].kind .[].missing

0.5.0:
  kairos notify list:
    boolean: .destinations[].senders[].alive
    string: .destinations[].senders[].error .destinations[].senders[].name .destinations[].senders[].peer
  kairos open:
    boolean: .[].is_probe_failing
  kairos status:
    number: .machines[].details.boot_time .machines[].details.cpus .machines[].details.disk .machines[].details.memory
    string: .machines[].details.arch .machines[].details.engine .machines[].details.kernel
      .machines[].details.kubernetes .machines[].details.os .searching

0.6.0:
  kairos backup list --outside:
    boolean: .is_complete .machines.node-1.has_edited_files .machines.node-1.has_former_key .machines.node-1.is_online
    number: .machines.node-1.checked .machines.node-1.position .machines.node-1.since .machines.node-1.time
    string: .machines.node-1.backup .machines.node-1.damaged .machines.node-1.destination .machines.node-1.error
      .machines.node-1.files .machines.node-1.progress .machines.node-1.setup .machines.node-1.undeleted
  kairos status:
    boolean: .machines[].lacks_pod_network .me.lacks_pod_network

0.7.0:
  kairos apply cluster.yaml --reset --dry-run --json:
    array: .machines .machines[].changes
    boolean: .has_changes .machines[].has_changes
    string: .machines[].changes[] .machines[].name .machines[].settings.k3s-agent.args
  kairos operator orders:
    number: .[].serial
    string: .[].author .[].date .[].kind .[].subject
  kairos status:
    boolean: .has_external_datastore
