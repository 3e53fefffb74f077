// Package group has the settings, records and errors of consumer groups. The consumers of a group
// share the partitions of some topics, and store their offsets in the cluster:
//
//	c, err := node.NewConsumer(ctx, group.Config{Group: "billing", Topics: []string{"orders"}})
//	...
//	defer c.Close(ctx)
//	err = c.Run(ctx, func(ctx context.Context, r group.Record) error {
//		return bill(ctx, r.Value)
//	})
//
// The methods of a consumer are documented with stele.Consumer. This package declares the values that
// they take and return, such as [Config], [Record] and [RecordError].
//
// Delivery is at least once and in order within a partition. When members join or
// leave, only the partitions that change owner pause.
//
// Callbacks run only on the goroutine that calls Poll, Run or Close. So do handlers,
// unless Config.Concurrency is above 1.
package group
