package metastore

import (
	"encoding/binary"
	"errors"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// Formats of layout version 1. Data written by commands above 9 requires cluster version 2, and
// above 21 version 3; see version.go for later ones.
//
// Integers are minimal unsigned varints unless a size is given; u16, u32 and u64 are
// big-endian. An id is 16 bytes, a str is a varint length followed by the bytes, and "n x" is a
// varint count followed by that many x. Every value has exactly one encoding, and decoders
// reject anything unknown.
//
// A command in the metadata log. Type numbers are never reused.
//
//	 0        2         3
//	+----------+---------+----------
//	| type u16 | version | body ...
//	+----------+---------+----------
//
//	 1 genesis         cluster-id:id epoch n member      the state at index 1; never proposed
//	 2 no-op
//	 3 create topic    incarnation:id name:str config
//	 4 topic deleting  incarnation:id
//	 5 topic deleted   incarnation:id
//	 6 allocate producer  name:str token:id holds(1) [epoch]
//	                   anonymous: empty name, zero token; holds 1: the requester's
//	                   epoch follows; holds 0: the requester takes over the name
//	 7 set address     node nonce:id addr:str
//	 8 set setting     key:str value:str                 empty value: removed
//	 9 create topic    as 3, with field 4 of config
//	10 set version     version                          cluster version; allowed at version 1 once all members support it
//	11 admit           name:str nonce:id addr:str newest observer(1) stamp replaces seen
//	                   replaces: a node or 0; seen: that node's stamp, as the leader saw it
//	12 heartbeats      n {node nonce:id stamp newest}   newest: newest supported command type
//	13 mark dead       n {node judged}                  judged: the node's stamp, as the leader saw it
//	14 set departure   node nonce:id departure(1)       0 stays  1 drains  2 drains, forced  3 leaves;
//	                                                    from version 3, 2 and 3 in either order are stored as 4
//	15 remove member   node
//	16 start move      incarnation:id index generation node remove stamp
//	                   node: the destination; remove: the replica to replace, or 0
//	17 finish move     incarnation:id index generation add      add: the new replica
//	18 cancel move     as 17
//	19 seed            n {key:str value:str} n {incarnation:id name:str config}
//	20 recover         epoch plan:id stamp n {node nonce:id replica} n {group replica} n {group}
//	                   survivors with their new metadata replicas; partitions reduced to
//	                   one replica; partitions with none left. Never proposed: a forced
//	                   recovery appends it to the log (forced_recovery.go)
//	21 end hold        epoch                            allows destruction again
//	22                 reserved, never in a log; a build that announces this type or a
//	                   later one serves "meta.confirm" (version 3)
//	23 create topic    as 9, with fields 5 and 6 of config, one of them or both
//	24 set retention   incarnation:id age bytes         as fields 5 and 6; 0: no limit
//	25 seed            as 19, with fields 5 and 6 of some config
//	26 retire topic    incarnation:id number stamp until     soft deletion with that number;
//	                   until: stamp at which the grace period ends
//	27 step topic      incarnation:id number to(1) stamp     to: a state; stamp: time of a purge, else 0
//	28 hash state      nonce:id                         every replica hashes its state as of this command
//	29 state agreed    index nonce:id hash(32) n {replica}
//	                   index and nonce of a command 28; the replicas with that hash, sorted
//	30                 reserved, never in a log; later types require version 4
//	31 create topic    as 23, with fields 7 and 8 of config, or a name that starts with "+"
//	32 seed            as 25, with fields 7 and 8 of some config
//	33 add partitions  incarnation:id total
//	34 set replicas    incarnation:id replicas          0: the default
//	35 finish removal  incarnation:id index generation removed      ends a command 16 with node 0
//	36 set zone        node nonce:id zone:str
//	37 attach          parent:id child:id delay seen    delay: ms; seen: the child's revision
//	38 detach          child:id epoch
//	39 stage topic     as 3, with fields up to 8        created, but not found by name
//	40 settle topics   publish(1) n {incarnation:id}    1 publishes staged topics, 0 begins their deletion
//	42 restore attachment  as 37                        between staged topics; the next 37 may change its delay
//	43 set impairment  node impairment(1)               0 none  2 unreachable  3 disk full  4 disk failing
//	44 admit unreached as 11                            a new member gets impairment 1, never reached
//	45 set move stuck  incarnation:id index generation stuck(1)
//	46 update topic    incarnation:id config config     from and to, without fields 1 and 2
//	47 grow topic      as 33                            also if the topic is compacted
//	59 create topic    as 31, with a field of config above 8, or both compaction and retention
//	60 seed            as 32, with some config as in 59
//	61 set deduplication  incarnation:id window         as field 16; 0: none
//	64 swap setting    key:str value:str old:str, then as 40      only if the setting is old
//	70 copy replicas   incarnation:id from:id           the replica count of another topic, and its minimum
//	73 change member   as 14, then disposable(1) automatic(1) seen:id      version 8; seen: the first 16 bytes of
//	                   the sha256 of {node departure(1) dead(1) disposable(1) automatic(1)} of all members
//	74 prefer leader   incarnation:id partition generation replica      version 8
//	75 admit disposable  as 11, then impairment(1)      0 none  1 never reached
//	77 place avoiding  n {node} n {node} command        version 9; stopping and recent members, and a whole
//	                   command that creates, stages, seeds or grows topics
//	78 identified      ticket command                   version 9; see package once; a whole command 6, 14, 34, 46 or 73
//	82 set delay       child:id delay seen              version 12; of the child's attachment; fields as in 37
//	83 start pair      as 16, then node                 version 12; the second destination
//	84 set move waits  incarnation:id index generation add waits(1)  version 12
//
//	stamp  = Unix milliseconds by the proposing leader's clock
//	member = node replica nonce:id name:str addr:str
//	config = n { field, length, value: a varint of that length }
//	         fields in ascending order, zero ones left out:
//	         1 partitions  2 replicas  3 max batch bytes
//	         4 max record bytes, if below 16 MiB: in commands of type 9 and the
//	           records that they write
//	         5 retention age, ms  6 retention bytes: in commands of types 23 and 25, and
//	           the records that 23 to 25 write
//	         7 compact, always 1  8 tombstone age, ms: from version 4
//	         9 min compaction lag, ms  10 max compaction lag, ms  11 properties, as text
//	         16 deduplication window, ms: from version 5
//
// The state is a sorted key space. The first byte of a key selects its table. In Pebble, keys
// are prefixed with 'S' and the generation (u32), so that a snapshot can be stored next to the
// current state.
//
//	'a'                        applied        index term conf
//	'c' counter(1)             counter        next value, without the epoch
//	'd' incarnation            tombstone      1 name:str
//	'e'                        seeded         1                 absent if not seeded
//	'f'                        format         layout version, newest command type applied
//	'h' node(u64)              liveness       1 flags(1) departure(1) stamp newest replaces
//	                                          flags: 1 dead, 2 observer, plus 4 x impairment; absent for a new initial member
//	                                          from version 8 also 32 disposable, 64 automatic
//	                                          departure: as in the command; 4 (version 3): leaves, forced
//	'i' name                   named producer 1 id epoch token:id       the holder's token
//	'k'                        cluster        1 cluster-id:id epoch cluster-version
//	'l' node(u64)              load           replicas leads            across all partitions
//	'm' node(u64)              member         1 member
//	                                          2 member zone:str                 if it has a zone
//	'n' name in lower case     name           incarnation:id
//	'o' nonce                  banned nonce   1 node            the removed node; 0: permanently rejected
//	'p' incarnation index(u32) partition      1 group n {replica node}  preferred leader first
//	                                          2 group n {replica node} generation n {replica} move(1) [replica node remove stamp]
//	                                          1 until the first move, 2 from then on, when generation is above 0;
//	                                          the second list is the group's initial configuration; move 1: in progress
//	                                          (replica and node 0: it only removes); move 2: it is stuck;
//	                                          version 12: moves 3 and 4 are as 1 and 2, then {replica node} of the
//	                                          second destination; move 5: it waits for one
//	'q'                        request IDs    history                           version 9; see package once
//	'r' node(u64)              removed        1 nonce:id name:str
//	                                          2 as 1                            version 8: it left automatically
//	's' key                    setting        value
//	't' incarnation            topic          1 state(1) name:str config
//	                                          2 state(1) name:str config number first stamp until
//	                                          3 as 2, then min-replicas         if that is not 0
//	                                          4 as 3, then revision n {parent:id child:id epoch delay partitions}
//	                                            from the topic's first attachment on; 2^40 is added to
//	                                            the delay of a restored one until its first command 37
//	                                          5 as 4                            while the topic is staged
//	                                          6 as 4, then staged(1) n {partitions}
//	                                            once the topic has grown with field 16; its earlier sizes, ascending
//	                                          7 as 6                            once compaction has been turned off
//	                                          states: 1 active, 2 deleting, 3 deleted; 4 retiring, 5 retired and
//	                                          6 restoring only from the first soft deletion on
//	'v'                        moves          number in progress and not stuck; absent if 0
//	'x' epoch(u64)             recovery       1 held(1) plan:id stamp n {node} n {group replica} n {group}
//	                                          the nodes that did not survive; partitions as in the command
//
//	conf = {n replica} x 4: voters, learners, outgoing voters, next learners; auto-leave(1)
//
// Node-local keys, which are not part of snapshots:
//
//	'L' 'g'                    current generation (u32)
//	'L' 's'                    generation (u32) of a staged state and the ID (u64)
//	                           of the log reset that activates it; see generations.go
//	'L' 'd'                    index (u64), own hash(32) and agreed hash(32) of a
//	                           diverged state; see statehash.go
//
// The hash of a state is sha256 of
//
//	1 {key:str value:str} ... number-of-keys(u64)      all keys, ascending
//
// A snapshot consists of a header, chunks of ascending keys and values (without 'a' and 'f'),
// and an end marker. Each is framed as:
//
//	 0            4          8      9
//	+------------+----------+------+-----------
//	| length u32 | crc  u32 | kind | body ...      length: of kind and body
//	+------------+----------+------+-----------    crc32c: of the chunk's number (u32), kind and body
//
//	kind 1 header  snapshot-version layout-version newest-type index term conf
//	kind 2 chunk   {key:str value:str} ...
//	kind 3 end     number of keys
//
// On a "meta.snapshot" stream, the requester sends chunk 0 of kind 4. The sender responds with
// chunk 0 of kind 5 and, unless it refuses, a snapshot that continues the numbering. A resumed
// transfer is also a complete snapshot, but contains and counts only the keys after the
// requested one.
//
//	kind 4 request  1 replica above index term behind:str    index 0: not resuming
//	kind 5 response 1 kind(1): 1 whole, 2 resumed: the sender's term
//	                           3 refused: reason:str
//	                           4 whole, 5 resumed (version 3): term hash(32), as
//	                           agreed by a majority of the voters
//
// The request of a "meta.propose" call is a command. The response is
//
//	1 index leader-node kind(1) ...    index: where it was applied, even if rejected; else 0
//
//	 kind 0 no result
//	      1 topic     incarnation:id state(1) name:str config n partition-value
//	      2 producer  id epoch
//	      3 error     code(1) outcome(1) text:str
//	                  code 5: code(1) outcome(1) field:str value:str allowed:str
//	                  code 6: code(1) outcome(1) name:str held epoch
//	                  code 7: code(1) outcome(1) node name:str
//	                  code 8: code(1) outcome(1) needs has
//	                  code 9: code(1) outcome(1) newest needs
//	                  code 24: code(1) outcome(1) name:str incarnation:id stamp until
//	      4 member    member liveness-value
//	      5 each      n { 0 or 1, error as above }      0: done
//	      6 move      index partition-value
//	      7 flag      0 or 1
//	      8 topic     incarnation:id topic-value n partition-value      topic-value: of 't', in version 2 to 7
//
// The request of a "meta.confirm" call (cluster version 3) is
//
//	1 nonce:id epoch replica index n {voter} n {outgoing voter} kind(1) ...
//
//	 kind 1 incarnation:id    is dead
//	      2 group replica     is removed
//
// where epoch is the recovery epoch, replica the addressed metadata replica, and index the
// minimum applied index. The voters are those at that index. The response is
//
//	1 nonce:id epoch replica applied vote(1)
//
//	 vote 1 yes                 3 behind              5 another recovery epoch   7 another replica
//	      2 no, at that index   4 held               6 other voters
//
// The request of a "meta.statehash" call (cluster version 3) is
//
//	1 nonce:id epoch replica index
//
// where nonce and index identify a command 28, epoch is the recovery epoch, and replica the
// addressed metadata replica. The response is
//
//	1 nonce:id epoch replica index has(1) [hash(32)]      the responder's epoch and replica
//
//	 has 1 the hash      3 not applied or hashed yet      5 another replica
//	     2 none          4 another recovery epoch
const (
	layoutVersion    = 1
	snapshotVersion  = 1
	recordVersion    = 1
	partitionVersion = 2 // newest version of a partition record
	topicVersion     = 7 // newest version of a topic record
	memberVersion    = 2 // newest version of a member record
	removalVersion   = 2 // newest version of the record of a removed node
	commandVersion   = 1
	responseVersion  = 1
)

// Size limits enforced by decoders, in bytes.
const (
	maxSettingKey   = 128
	maxSettingValue = 64 << 10
	maxCommandBytes = 1 << 20
)

// CommandType is the type number of a command. The newest type that a build supports determines
// which logs and states it can read.
type CommandType uint16

const (
	typeGenesis          CommandType = 1
	typeNoop             CommandType = 2
	typeCreateTopic      CommandType = 3
	typeTopicDeleting    CommandType = 4
	typeTopicDeleted     CommandType = 5
	typeAllocateProducer CommandType = 6
	typeSetAddress       CommandType = 7
	typeSetSetting       CommandType = 8
	typeCreateLimited    CommandType = 9
	typeSetVersion       CommandType = 10
	typeAdmit            CommandType = 11
	typeHeartbeats       CommandType = 12
	typeMarkDead         CommandType = 13
	typeSetDeparture     CommandType = 14
	typeRemoveMember     CommandType = 15
	typeStartMove        CommandType = 16
	typeFinishMove       CommandType = 17
	typeCancelMove       CommandType = 18
	typeSeed             CommandType = 19
	typeRecover          CommandType = 20
	typeEndHold          CommandType = 21
	// typeConfirms is not a command. It announces support for the call MethodConfirm.
	typeConfirms       CommandType = 22
	typeCreateRetained CommandType = 23
	typeSetRetention   CommandType = 24
	typeSeedRetained   CommandType = 25
	typeRetireTopic    CommandType = 26
	typeStepTopic      CommandType = 27
	typeHashState      CommandType = 28
	typeStateAgreed    CommandType = 29
	// typeVersion4 is not a command. The types above it require version 4.
	typeVersion4       CommandType = 30
	typeCreateExtended CommandType = 31
	typeSeedExtended   CommandType = 32
	typeAddPartitions  CommandType = 33
	typeSetReplicas    CommandType = 34
	typeFinishRemoval  CommandType = 35
	typeSetZone        CommandType = 36
	typeAttach         CommandType = 37
	typeDetach         CommandType = 38
	typeStageTopic     CommandType = 39
	typeSettleTopics   CommandType = 40
	// typeVersion5 is not a command. The types above it require version 5.
	typeVersion5          CommandType = 41
	typeRestoreAttachment CommandType = 42
	typeSetImpairment     CommandType = 43
	typeAdmitUnreached    CommandType = 44
	typeSetMoveStuck      CommandType = 45
	typeUpdateTopic       CommandType = 46
	typeGrowTopic         CommandType = 47
	typeCreateVersion5    CommandType = 59
	typeSeedVersion5      CommandType = 60
	typeSetDeduplication  CommandType = 61
	// typeVersion6 is not a command. The types above it require version 6.
	typeVersion6     CommandType = 62
	typeSwapSetting  CommandType = 64
	typeCopyReplicas CommandType = 70
	// typeVersion7 is not a command. It announces support for version 7.
	typeVersion7 CommandType = 71
	// typeVersion8 is not a command. The types above it require version 8.
	typeVersion8        CommandType = 72
	typeChangeMember    CommandType = 73
	typePreferLeader    CommandType = 74
	typeAdmitDisposable CommandType = 75
	// typeVersion9 is not a command. The types above it require version 9.
	typeVersion9      CommandType = 76
	typePlaceAvoiding CommandType = 77
	typeIdentified    CommandType = 78
	// typeVersion10 is not a command. It announces support for version 10.
	typeVersion10 CommandType = 79
	// typeVersion11 announces support for version 11 in the same way.
	typeVersion11 CommandType = 80
	// typeVersion12 announces support for version 12 in the same way.
	typeVersion12    CommandType = 81
	typeSetDelay     CommandType = 82
	typeStartPair    CommandType = 83
	typeSetMoveWaits CommandType = 84
	// typeVersion13 announces support for version 13 in the same way.
	typeVersion13 CommandType = 85
)

// NewestCommand is the newest command type that this build supports. A node announces it when
// joining and in heartbeats.
const NewestCommand = typeVersion13

// errMalformed is wrapped by every decoding error.
var errMalformed = errors.New("metastore: malformed")

func appendUint(b []byte, v uint64) []byte { return binary.AppendUvarint(b, v) }

// decoder reads metadata values. It accepts only the canonical encoding of each value, so equal
// states have equal bytes.
type decoder struct{ codec.Decoder }

func newDecoder(b []byte) decoder { return decoder{codec.NewDecoder(b, errMalformed)} }

func (d *decoder) id16() (id [16]byte) {
	d.Fill(id[:])
	return id
}

func appendReplicas(b []byte, ids []raftlog.ReplicaID) []byte {
	b = appendUint(b, uint64(len(ids)))
	for _, id := range ids {
		b = appendUint(b, uint64(id))
	}
	return b
}

func (d *decoder) replicas() []raftlog.ReplicaID {
	n := d.Count(1)
	if n == 0 {
		return nil
	}
	ids := make([]raftlog.ReplicaID, n)
	for i := range ids {
		ids[i] = raftlog.ReplicaID(d.Uvarint())
	}
	return ids
}

func appendConf(b []byte, c raftlog.ConfState) []byte {
	b = appendReplicas(b, c.Voters)
	b = appendReplicas(b, c.Learners)
	b = appendReplicas(b, c.VotersOutgoing)
	b = appendReplicas(b, c.LearnersNext)
	return codec.AppendBool(b, c.AutoLeave)
}

func (d *decoder) conf() (c raftlog.ConfState) {
	c.Voters = d.replicas()
	c.Learners = d.replicas()
	c.VotersOutgoing = d.replicas()
	c.LearnersNext = d.replicas()
	c.AutoLeave = d.Bool()
	return c
}
