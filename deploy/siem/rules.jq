# Reads records and checkpoints as one array, and prints a line for each alarm. README.md explains the rules.
def alarm($rule): {rule: $rule, time, actor, address, action, resource};

# More than $limit records of one sender in one minute. A record that counts refusals stands for all of them.
def burst($rule; $limit; sender):
  group_by([sender, .time[:16]])[]
  | (map(.count // 1) | add) as $count
  | select($count > $limit)
  | .[0] | alarm($rule) + {count: $count};

[.[] | select(.hash)] | unique_by([.stream, .number])
| (group_by(.stream)[] | . as $all | range(1; length) | select($all[.].number != $all[. - 1].number + 1)
    | {rule: "gap", stream: $all[.].stream, first: ($all[. - 1].number + 1), last: ($all[.].number - 1)}),
  (.[] | select(.outcome == "done" and (.action | IN("PutOperator", "CreateJoinToken", "Grant"))) | alarm("new access")),
  (.[] | select(.outcome == "done" and .action == "RevokeOperator") | alarm("ended access")),
  (.[] | select(.outcome == "done" and (.action | IN("StartShred", "DestroyKeks"))) | alarm("key destruction")),
  (.[] | select(.outcome == "done" and (.action | IN("ExemptReads", "SetProfile"))) | alarm("audit settings")),
  (.[] | select(.action == "FlawInTrail") | alarm("flaw")),
  (.[] | select(.action | IN("EmergencyAccess", "RecoverOfficer")) | alarm("emergency")),
  (map(select(.action == "GetObject" and .outcome == "done")) | burst("mass read"; $ARGS.named.reads // 60000; .actor)),
  (map(select(.action == "DeleteObject" and .outcome == "done")) | burst("mass delete"; $ARGS.named.deletes // 10000; .actor)),
  (map(select(.outcome == "denied")) | burst("storm of refusals"; $ARGS.named.refusals // 300; .address))
