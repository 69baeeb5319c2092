package problems

// The names of the problems whose alerts come from the list. Each needs a title below, and a row in
// docs/reference/alerts.md.
const (
	CertificateExpiring = "CertificateExpiring"
	DiskAlmostFull      = "DiskAlmostFull"
	EtcdMemberUnhealthy = "EtcdMemberUnhealthy"
	LimitAlmostReached  = "LimitAlmostReached"
	NodeDiskPressure    = "NodeDiskPressure"
	NodeNotDeleted      = "NodeNotDeleted"
	ReceiverOverridden  = "ReceiverOverridden"
	ReceiverURLFlawed   = "ReceiverURLFlawed"
	RotationUnfinished  = "RotationUnfinished"
	SecretsUnreadable   = "SecretsUnreadable"
	SettingsDisagree    = "SettingsDisagree"
	SnapshotsFailing    = "SnapshotsFailing"
	StoreAlmostFull     = "StoreAlmostFull"
	StoreDiskSlow       = "StoreDiskSlow"
	TokenExpiring       = "TokenExpiring"
)

var titles = map[string]string{
	CertificateExpiring: "Certificate expires",
	DiskAlmostFull:      "Disk almost full",
	EtcdMemberUnhealthy: "etcd member unhealthy",
	LimitAlmostReached:  "Limit almost reached",
	NodeDiskPressure:    "No pod can start",
	NodeNotDeleted:      "Node not deleted",
	ReceiverOverridden:  "Receiver overridden",
	ReceiverURLFlawed:   "Part of a URL is ignored",
	RotationUnfinished:  "Rotation unfinished",
	SecretsUnreadable:   "Secrets unreadable",
	SettingsDisagree:    "Settings disagree",
	SnapshotsFailing:    "Snapshots fail",
	StoreAlmostFull:     "Store almost full",
	StoreDiskSlow:       "Slow disk",
	TokenExpiring:       "Token expires",
}

// The names of the problems whose alerts have rules of their own, because they depend on the past
// or on other alerts.
const (
	LeaderFlapping       = "LeaderFlapping"
	NodeNetworkBlocked   = "NodeNetworkBlocked"
	NodePartitioned      = "NodePartitioned"
	NotificationsFailing = "NotificationsFailing"
)

// The names of the problems that always have the severity Info.
const (
	ClockOffset            = "ClockOffset"
	HeartbeatStopped       = "HeartbeatStopped"
	HistoryNotStored       = "HistoryNotStored"
	NoReceiver             = "NoReceiver"
	NodeNetworkUnavailable = "NodeNetworkUnavailable"
	PodNetworkExposed      = "PodNetworkExposed"
	PodNetworkIncomplete   = "PodNetworkIncomplete"
	ReplicasOnOneNode      = "ReplicasOnOneNode"
	RestorePending         = "RestorePending"
	TooFarAway             = "TooFarAway"
)

// StoreReadOnly is the key of the problem that the store accepts no writes.
var StoreReadOnly = Key{StoreAlmostFull, "/writes"}

// Title returns a few words for the alert about a problem. It returns "" unless that alert comes
// from the list.
func (k Key) Title() string {
	if k == StoreReadOnly {
		return "Store is read-only"
	}
	return titles[k.Name]
}
