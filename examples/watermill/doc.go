// Package watermill implements the Publisher and Subscriber interfaces of
// github.com/ThreeDotsLabs/watermill on a Stele node. It is a separate module, so
// Stele itself does not depend on Watermill. Copy it and adapt it as needed.
//
// A message is a record: the payload is its value, and the UUID and metadata are its
// headers. A subscription is a member of a consumer group. Delivery is at least once
// and in order within a partition; the next message waits for an Ack.
//
// To run Watermill's own test suite against it, run "go test" in this directory.
package watermill
