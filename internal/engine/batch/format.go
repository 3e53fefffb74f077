package batch

import (
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/topic/record"
)

// A batch is the data of one raft entry. The same bytes are stored in the journal and the
// partition log, and sent to replicas and readers. Integers are little-endian.
//
//	offset size
//	     0    8  base offset        of its first record; 0 until the batch is applied
//	     8    4  length             of the whole batch, in bytes
//	    12    4  crc32c             of [8, 12) and [16, length), so without the base offset
//	    16    1  format             1; for 2, see clause_format.go
//	    17    1  kind               1 data, 2 seal, 3 log start, 4 retire, 5 restore,
//	                                6 expire, 7 rewind, 8 command
//	    18    1  codec              of the records: 0 none, 1 s2 block, 2 zstd frame, with a
//	                                window of at most 1 MiB
//	    19    1  0
//	    20    4  count              offsets that the batch occupies; 0 for control kinds
//	    24    8  producer id        0: anonymous, nothing is deduplicated
//	    32    4  producer epoch
//	    36    4  records size       in bytes, decompressed
//	    40    8  first sequence     of the producer in this partition and epoch
//	    48    8  append stamp       the leader's clock, Unix ms; never below that of the
//	                                previous batch, unless a rewind is between them
//	    56    8  max timestamp      of its records, ms since 1970 UTC
//	    64   16  incarnation        of the topic
//	    80       records            compressed by the codec
//
// A log start needs cluster version 3. Its count and codec are 0, and the header is followed
// by:
//
//	80    8  index              of the last entry removed
//	88    8  term               of that entry
//	96    8  first offset       that is kept
//
// A retire and a restore also need version 3, and have:
//
//	80    8  deletion           its number, not 0
//
// Expire and rewind need cluster version 4 and have no records. An expire has:
//
//	80    1  roll               1 if the entry starts a new segment, else 0
//	81    8  first offset       that has not expired
//
// A rewind sets the append time back to its own append stamp, and has:
//
//	80    1  provisional        1 if no second clock confirmed the time, else 0
//
// A command needs cluster version 4, has no records, and changes a feature's state:
//
//	80    1  feature            see package ext
//	81       command            in the feature's format
//
// An unknown kind, feature or format with a valid checksum was written by a newer release. The
// replica stops, because it cannot apply the entry as the others do.
//
// A record, in varints (zigzag where signed):
//
//	uvarint  offset delta      to the base offset; strictly increasing, below count
//	varint   timestamp delta   ms since the previous record; for the first, Unix ms
//	uvarint  key length + 1    0: null
//	         key
//	uvarint  value length + 1  0: null
//	         value
//	uvarint  number of headers, and for each
//	           uvarint  key length
//	                    key
//	           uvarint  value length + 1   0: null
//	                    value
//
// A producer's batch has one record for each offset. A compacted batch may have gaps, but has
// records at its first and last offsets, unless it is a hole in a restored topic, which has
// none.
const (
	offBaseOffset  = 0
	offLength      = 8
	offCRC         = 12
	offFormat      = 16
	offKind        = 17
	offCodec       = 18
	offReserved    = 19
	offCount       = 20
	offProducer    = 24
	offEpoch       = 32
	offRecordsSize = 36
	offSequence    = 40
	offStamp       = 48
	offMaxTime     = 56
	offIncarnation = 64
	HeaderSize     = 80

	offStartIndex  = 80
	offStartTerm   = 88
	offStartOffset = 96
	logStartSize   = 104

	offDeletion = 80
	closingSize = 88

	offFlag         = 80
	offExpireOffset = 81
	expireSize      = 89
	rewindSize      = 81

	offFeature = 80
	// CommandOverhead is what an entry adds to the command in it, in bytes.
	CommandOverhead = offFeature + 1

	batchFormat = 1

	// minRecordSize is the encoded size of an empty record.
	minRecordSize = 5
	// maxRecordsSize is the largest decompressed size of a batch's records: that of one record
	// of MaxRecordSize.
	maxRecordsSize = record.MaxRecordSize + wire.RecordOverhead
	// MaxSize bounds a batch, in bytes. A batch that was copied from another partition or compacted
	// may be up to 512 bytes larger.
	MaxSize = HeaderSize + maxRecordsSize
)

const (
	// KindCommand is a command for one of the partition's state machines; see package ext.
	KindCommand record.Kind = 8

	newestKind = KindCommand

	// newestCodec is the highest codec that a batch may have.
	newestCodec = record.CodecZstd
)
