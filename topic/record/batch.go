package record

import (
	"fmt"
)

const (
	// KindData carries records.
	KindData Kind = 1
	// KindSeal closes a partition permanently.
	KindSeal Kind = 2
	// KindLogStart removes the segments below an offset.
	KindLogStart Kind = 3

	// KindRetire closes a partition for a soft deletion, and KindRestore reopens it.
	KindRetire  Kind = 4
	KindRestore Kind = 5

	// KindExpire stops the records below an offset from being served.
	KindExpire Kind = 6
	// KindRewind sets back an append time that is in the future.
	KindRewind Kind = 7
)

// Kind is the type of a batch. The values are stored on disk.
type Kind uint8

// A Codec is the compression of a batch's records. The values are stored on disk.
type Codec uint8

const (
	// CodecNone disables compression.
	CodecNone Codec = 0
	// CodecS2 is an S2 block, a faster relative of Snappy.
	CodecS2 Codec = 1
	// CodecZstd is a zstd frame (RFC 8878). It is smaller than S2 and takes more CPU.
	CodecZstd Codec = 2
	// CodecAuto is a setting for writers, and is never stored. It selects CodecS2 for a batch of at
	// least 16 KiB that shrinks by an eighth or more, and otherwise CodecNone.
	CodecAuto Codec = 255
)

func (c Codec) String() string {
	switch c {
	case CodecNone:
		return "none"
	case CodecS2:
		return "s2"
	case CodecZstd:
		return "zstd"
	case CodecAuto:
		return "auto"
	default:
		return "unknown"
	}
}

// A ProducerID identifies a producer and is never reused. 0 is anonymous.
type ProducerID uint64

// A ProducerEpoch counts the starts of a named producer.
type ProducerEpoch uint32

// A Sequence numbers a producer's records in one partition and epoch, from 0.
type Sequence uint64

// ProducerBatch identifies a batch by its producer's ID and Epoch and by First, the sequence
// number of its first record.
type ProducerBatch struct {
	ID    ProducerID
	Epoch ProducerEpoch
	First Sequence
}

// Acks selects when a producer reports success. At every level, the producer keeps
// sending records until a quorum has them, in order, and Flush and Close wait for
// that. Readers see only records that a quorum has.
//
// With AcksLeader and AcksNone, every position has the offset NoOffset, and a failure
// after the acknowledgement is logged, counted in Stats.Lost, and returned by the next Flush
// or Close. ProduceIf always waits for a quorum.
type Acks uint8

const (
	// AcksQuorum waits until a majority of the replicas have synced the records.
	AcksQuorum Acks = iota
	// AcksLeader waits until the leader has synced the records. They can be lost if
	// it fails and the producer cannot resend them, or if the partition rejects them
	// on commit.
	AcksLeader
	// AcksNone waits until the producer has copied the records into its buffer. They
	// can be lost if the process ends or no leader accepts them within CallTimeout.
	AcksNone
)

var acksNames = [...]string{AcksQuorum: "quorum", AcksLeader: "leader", AcksNone: "none"}

// String returns "quorum", "leader" or "none".
func (a Acks) String() string {
	if a > AcksNone {
		return fmt.Sprintf("Acks(%d)", uint8(a))
	}
	return acksNames[a]
}
