package kafka

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/reserved"
)

// checkInternal refuses to change the topic of a state machine, which only the library may do.
// One that native lists leave out cannot be read either.
func (c *call) checkInternal(op Operation, name string) error {
	if reserved.IsHidden(name) || (op != Describe && op != Read && c.isReserved(name)) {
		return refuse(errInvalidTopic, "%s is an internal topic", name)
	}
	return nil
}

// isReserved reports whether a name is reserved, and no ordinary topic has it.
func (c *call) isReserved(name string) bool {
	if !reserved.Is(name) {
		return false
	}
	t, err := c.env.Meta.Topic(name)
	return err != nil || reserved.HoldsMachine(&t)
}

// offsetsTopic is where Kafka keeps committed offsets, and clients expect to see it. Unless
// there is a real topic of that name, it is internal and has one partition without records.
const offsetsTopic = "__consumer_offsets"

// errOffsetsTopic is the result of looking it up.
var errOffsetsTopic = refuse(errInvalidTopic, "%s is an internal topic", offsetsTopic)

// describeOffsetsTopic returns the partitions of offsetsTopic.
func (v *view) describeOffsetsTopic() []kmsg.MetadataResponseTopicPartition {
	p := kmsg.NewMetadataResponseTopicPartition()
	p.Leader = -1
	p.ErrorCode = errLeaderNotAvailable
	if e := v.brokerOf(offsetsTopic); e != nil {
		p.Leader = brokerID(e.node)
		p.ErrorCode = 0
		p.Replicas = []int32{brokerID(e.node)}
		p.ISR = []int32{brokerID(e.node)}
	}
	return []kmsg.MetadataResponseTopicPartition{p}
}
