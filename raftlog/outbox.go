package raftlog

import (
	"bytes"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/bufpool"
)

// frameSender passes frames to the Sender. It is safe for concurrent use.
type frameSender struct {
	sending chan struct{} // serializes calls of sender; unlike a mutex, it lets virtual time pass
	sender  Sender
	stats   *counters
}

// outbox collects the messages of one turn of the loop, of all groups of a shard, into
// one frame for each peer and class.
type outbox struct {
	*frameSender
	maxFrame int
	peers    map[NodeID]*peerFrames
	dirty    []*peerFrames // with something to send
}

// peerFrames holds the frames being built for one node. The buffers are reused, and the Sender
// gets copies.
type peerFrames struct {
	node   NodeID
	queued bool // in dirty
	used   bool // since the last prune
	frames [numClasses][]byte
	large  [][]byte // finished frames of ClassAppend, to be sent before frames
}

// largeMessage is the size of entries, in bytes, from which a message gets a frame of
// its own. That saves one copy on each side.
const largeMessage = 16 << 10

// keepFrame is the largest buffer that is kept for the next turn.
const keepFrame = 4 << 20

func newFrameSender(sender Sender, stats *counters) *frameSender {
	return &frameSender{sending: make(chan struct{}, 1), sender: sender, stats: stats}
}

func newOutbox(sender *frameSender, maxFrame int) *outbox {
	return &outbox{frameSender: sender, maxFrame: maxFrame, peers: map[NodeID]*peerFrames{}}
}

// add queues a message for a node, and sends the current frame if it is full. Messages that
// cannot be encoded are dropped and counted.
func (o *outbox) add(to NodeID, group GroupID, m *pb.Message) {
	class, _ := trafficClass(m.GetType())
	p := o.peers[to]
	if p == nil {
		p = &peerFrames{node: to}
		o.peers[to] = p
	}

	size := 0
	for _, e := range m.GetEntries() {
		size += entrySize(e)
	}

	var err error
	if class == ClassAppend && size >= largeMessage {
		err = p.addLarge(group, m, size)
	} else {
		err = o.addSmall(p, class, group, m)
	}
	if err != nil {
		o.stats.messagesUnsent.Add(1)
		return
	}

	if !p.queued {
		p.queued = true
		p.used = true
		o.dirty = append(o.dirty, p)
	}
	o.stats.messagesSent.Add(1)
}

func (p *peerFrames) addLarge(group GroupID, m *pb.Message, size int) error {
	const header = 128 // more than the version and a message without entries
	frame, err := appendMessage(append(bufpool.Get(header+size), frameVersion), group, m)
	if err != nil {
		return err
	}

	// Smaller appends that were queued earlier must be sent first.
	if earlier := p.frames[ClassAppend]; len(earlier) > 0 {
		p.large = append(p.large, bufpool.Clone(earlier))
		p.frames[ClassAppend] = earlier[:0]
	}
	p.large = append(p.large, frame)
	return nil
}

func (o *outbox) addSmall(p *peerFrames, class uint8, group GroupID, m *pb.Message) error {
	frame := p.frames[class]
	if len(frame) == 0 {
		frame = append(frame, frameVersion)
	}
	before := len(frame)
	frame, err := appendMessage(frame, group, m)
	if err != nil {
		return err
	}

	if len(frame) > o.maxFrame && before > 1 {
		// Only a frame with a single message may exceed the limit.
		o.sendLarge(p)
		o.send(p.node, class, frame[:before])
		frame = append(frame[:1], frame[before:]...)
	}
	p.frames[class] = frame
	return nil
}

func (o *outbox) sendLarge(p *peerFrames) {
	for i, frame := range p.large {
		p.large[i] = nil
		o.give(p.node, ClassAppend, frame)
	}
	p.large = p.large[:0]
}

// notify sends a notice, in a frame of its own.
func (o *frameSender) notify(to NodeID, n notice) {
	var buf [64]byte
	o.send(to, ClassControl, appendNotice(append(buf[:0], noticeVersion), n))
}

// flush sends all frames.
func (o *outbox) flush() {
	for i, p := range o.dirty {
		o.sendLarge(p)
		for class, frame := range p.frames {
			if len(frame) == 0 {
				continue
			}
			o.send(p.node, uint8(class), frame)
			p.frames[class] = frame[:0]
			if cap(frame) > keepFrame {
				p.frames[class] = nil
			}
		}

		p.queued = false
		o.dirty[i] = nil
	}
	o.dirty = o.dirty[:0]
}

// prune releases the buffers of nodes that were sent nothing since the last call.
func (o *outbox) prune() {
	for node, p := range o.peers {
		if !p.used && !p.queued {
			delete(o.peers, node)
		}
		p.used = false
	}
}

// send sends a copy of frame. The node's own transport returns it to the pool. Catch-up frames
// get no spare capacity, because they fill the send queue, whose limit counts their length.
func (o *frameSender) send(to NodeID, class uint8, frame []byte) {
	if class == ClassBulk {
		o.give(to, class, bytes.Clone(frame))
		return
	}
	o.give(to, class, bufpool.Clone(frame))
}

// give passes ownership of frame to the sender.
func (o *frameSender) give(to NodeID, class uint8, frame []byte) {
	o.stats.framesSent.Add(1)
	o.stats.bytesSent.Add(uint64(len(frame)))
	o.sending <- struct{}{}
	defer func() { <-o.sending }()
	o.sender.Send(to, class, frame)
}
