// Package kafka serves a cluster's topics and consumer groups over the Kafka
// protocol, so that Kafka clients in any language share them with native ones.
//
// Call [Serve] on each node with a listener of your own:
//
//	listener, err := net.Listen("tcp", ":9092")
//	if err != nil {
//		return err
//	}
//	return kafka.Serve(ctx, node, listener, kafka.Config{})
//
// Nodes learn each other's addresses by themselves. Clients can produce, fetch,
// consume in classic groups and manage topics; Kafka transactions are refused.
// docs/kafka.md lists the supported requests and the differences from Kafka.
package kafka
