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

	c = withoutID(c)
	c.kind().rules().access(n, c)
}

// The values of rules.access.

func membersOnly(n needs, _ command)  { n.MembersOnly() }
func mayManage(n needs, _ command)    { n.Manage() }
func mayCreate(n needs, c command)    { n.Create(c.(createTopic).Name, c.(createTopic).Config) }
func mayAlter(n needs, c command)     { n.Alter(subject(c)) }
func mayAlterPart(n needs, c command) { n.AlterPart(subject(c), c.(copyReplicas).From) }
func mayDelete(n needs, c command)    { n.Delete(subject(c)) }
func mayProduce(n needs, c command)   { n.Producer(c.(allocateProducer).Name) }
func maySet(n needs, c command)       { n.Setting(c.(setSetting).Key) }

func mayAttach(n needs, c command) {
	n.Copy(c.(attach).Parent, c.(attach).Child)
	n.Alter(c.(attach).Child)
}

// subject returns the topic of a command whose body starts with an incarnation.
func subject(c command) raftlog.Incarnation { return raftlog.Incarnation(c.appendBody(nil)) }
