package eventloop

// Kind identifies a field of stele.Events.
type Kind int

// Kinds of events.
const (
	ReadinessChanged Kind = iota
	LeaderChanged
	ReplicaFailed
	MemberChanged
	MembershipNoticed
	MoveChanged
	DamageChanged
	Reclaimed
	Quarantined
	ReclaimRefused
	Restored
	NodeFailed
	TopicCreated
	TopicDeleted
	TopicRetired
	TopicUndeleted
	PeerFenced
	MetadataSplit
	numKinds
)

// names holds the field name of each event.
var names = [numKinds]string{
	ReadinessChanged:  "ReadinessChanged",
	LeaderChanged:     "LeaderChanged",
	ReplicaFailed:     "ReplicaFailed",
	MemberChanged:     "MemberChanged",
	MembershipNoticed: "MembershipNoticed",
	MoveChanged:       "MoveChanged",
	DamageChanged:     "DamageChanged",
	Reclaimed:         "Reclaimed",
	Quarantined:       "Quarantined",
	ReclaimRefused:    "ReclaimRefused",
	Restored:          "Restored",
	NodeFailed:        "NodeFailed",
	TopicCreated:      "TopicCreated",
	TopicDeleted:      "TopicDeleted",
	TopicRetired:      "TopicRetired",
	TopicUndeleted:    "TopicUndeleted",
	PeerFenced:        "PeerFenced",
	MetadataSplit:     "MetadataSplit",
}
