package stele

import "context"

// EnsureTopic declares a topic: it creates the topic if it is missing, and returns it. Every node
// can call it at every start, also while older and newer builds run side by side.
//
// For an existing topic, it applies the settings that differ from cfg, and logs those that it keeps:
//
//   - It keeps a setting that was changed by other means, as by an operator, to a value that was not declared.
//   - It never lowers a limit, shortens retention or a window, or changes Compact, Partitions or
//     Replicas. Use UpdateTopic, AddPartitions or SetReplicas for that.
//   - On a client it changes nothing.
//
// It does not wait for a rolling upgrade. Settings that cannot be applied within a few seconds, or
// below cluster version 6, are applied in the background while the node runs.
//
// Errors are those of [Node.CreateTopic]. ErrTopicExists means that another spelling of the name,
// or an unfinished restore, has it. A topic that is being deleted is an error too.
//
// For example, a program declares a retention of 7 days. Deploying 14 days takes effect. Deploying
// 3 days does not, and is listed as the problem settings_unapplied until an operator sets 3 days. The
// same goes for a first limit on a topic that had none. An older build does not undo the operator's change.
//
// If an operator instead sets 30 days, that value outlasts restarts and deploys. Setting the declared
// value again hands the setting back to the program. A member lists such an override as a problem only
// if it keeps fewer records than declared, or once the declaration changes. An override of a setting
// that the program leaves at its default is never listed.
//
// After a restore, every value that is neither the default nor the declared one counts as an operator's.
func (n *Node) EnsureTopic(ctx context.Context, name string, cfg TopicConfig) (Topic, error) {
	return request(ctx, n, "Node.EnsureTopic", func(p *parts) (Topic, error) {
		n.awaitPlacement(ctx, p, cfg)
		return p.declarer.Topic(ctx, name, cfg)
	})
}

// EnsureQueue declares a work queue on a topic, as [Node.EnsureTopic] does a topic. It never turns
// on DeleteFinished for an existing queue, and uses cfg.Start only for a new one. It keeps DeadLetter
// while letters wait in that topic.
//
// Errors are those of [Node.CreateQueue], except ErrQueueExists.
//
// Only members notice that a declared setting of a queue was replaced later.
func (n *Node) EnsureQueue(ctx context.Context, topic, name string, cfg QueueConfig) (*Queue, error) {
	return request(ctx, n, "Node.EnsureQueue", func(p *parts) (*Queue, error) { return p.declarer.Queue(ctx, topic, name, cfg) })
}
