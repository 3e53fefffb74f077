package metastore

import "github.com/stelelog/stele/raftlog"

// needs collects the rights that a command requires. *permit.Needs implements it.
type needs interface {
	Create(name string, c TopicConfig)
	Alter(raftlog.Incarnation)
	AlterPart(part, of raftlog.Incarnation)
	Delete(raftlog.Incarnation)
	Copy(from, to raftlog.Incarnation)
	Producer(name string)
	Setting(key string)
	Manage()
	MembersOnly()
}

// Classify is not meant for hosts: it is exported only for the packages of this module.
// It reports to n what a client needs to make a call of MethodPropose.
func Classify(n needs, request []byte) {
	c, err := decodeCommand(request, NewestCommand)
	if err != nil {
		n.MembersOnly()
		return
	}

	switch c.kind() {
	case typeCreateTopic, typeCreateLimited, typeCreateRetained, typeCreateExtended, typeCreateVersion5:
		n.Create(c.(createTopic).Name, c.(createTopic).Config)
	case typeAddPartitions, typeGrowTopic, typeSetReplicas, typeSetRetention, typeSetDeduplication, typeUpdateTopic, typeDetach:
		n.Alter(subject(request))
	case typeTopicDeleting, typeTopicDeleted, typeRetireTopic, typeStepTopic:
		n.Delete(subject(request))
	case typeAttach:
		n.Copy(c.(attach).Parent, c.(attach).Child)
		n.Alter(c.(attach).Child)
	case typeCopyReplicas:
		n.AlterPart(subject(request), c.(copyReplicas).From)
	case typeAllocateProducer:
		n.Producer(c.(allocateProducer).Name)
	case typeSetSetting:
		n.Setting(c.(setSetting).Key)
	case typeStageTopic, typeSettleTopics, typeRestoreAttachment, typeSwapSetting: // restores
		n.Manage()
	case typeGenesis, typeNoop, typeSetAddress, typeSetVersion, typeAdmit, typeAdmitUnreached, typeHeartbeats, typeMarkDead,
		typeSetDeparture, typeRemoveMember, typeSetZone, typeSetImpairment, typeRecover, typeEndHold, typeHashState, typeStateAgreed,
		typeStartMove, typeFinishMove, typeCancelMove, typeFinishRemoval, typeSetMoveStuck, typeChangeMember, typePreferLeader,
		typeAdmitDisposable, typeSeed, typeSeedRetained, typeSeedExtended, typeSeedVersion5:
		n.MembersOnly()
	}
}

// subject returns the topic of a valid command whose body starts with an incarnation.
func subject(command []byte) raftlog.Incarnation { return raftlog.Incarnation(command[3:]) }
