// Package fanout copies the records of a parent topic to its attached children,
// exactly once, in order, and optionally after a delay. Applications use it through
// stele.Node.Attach and need not import it.
//
//	metadata           which topics are attached, each under an epoch
//	parent partition   per child, the anchor and a cursor that holds the backlog
//	child partition    its position in the parent, stored with each batch
//
// Records wait in the parent's log, so a backlog takes no memory. Children advance
// independently, and producers never wait for them.
//
// For its term, the leader of a partition that has been attached runs a goroutine that
// follows the metadata, one that saves the cursors, and one for each child. All are
// blocked while there is no backlog. Other partitions run none.
package fanout
