package backup

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/stage"
)

// Verify reads archives to their end and checks their checksums, structure and order.
// It needs no cluster. Unlike [Restore], it accepts an increment as the first archive.
//
// Errors include ErrCorrupt, ErrChain, errors.ErrUnsupported for the format of a newer
// release, and those of the readers.
func Verify(archives ...io.Reader) (Summary, error) {
	c := chain{sink: discard{}}
	if err := c.read(archives); err != nil {
		return Summary{}, withoutEffect(err)
	}
	return c.summary(), nil
}

// A sink receives the validated content of a chain.
type sink interface {
	// begin starts an archive.
	begin(h *header) error
	// batches receives borrowed batches of a partition, which end at end.
	batches(topic int, partition uint32, data []byte, end storage.Offset) error
}

type discard struct{}

func (discard) begin(*header) error                               { return nil }
func (discard) batches(int, uint32, []byte, storage.Offset) error { return nil }

// A chain reads and validates archives. Its fields describe the last one.
type chain struct {
	sink        sink
	archives    int
	bytes       int64
	incremental bool // the first archive is

	header  header
	groups  []groupOffsets
	trailer trailer
	seen    [][]extent // by topic and partition
}

// An extent is what has been read of a partition.
type extent struct {
	end      storage.Offset
	minStart storage.Offset // below it, offsets are missing that compaction does not explain
}

var errMalformed = errors.New("malformed frame")

func (c *chain) summary() Summary {
	return summarize(&c.header, &c.trailer, c.incremental, c.bytes)
}

func summarize(h *header, t *trailer, incremental bool, bytes int64) Summary {
	s := Summary{Time: h.time, Incremental: incremental, Bytes: bytes, Cursor: t.cursor()}
	for _, t := range h.topics {
		s.Topics = append(s.Topics, t.name)
	}
	return s
}

// read reads one or more archives from each reader.
func (c *chain) read(readers []io.Reader) error {
	if len(readers) == 0 || slices.Contains(readers, nil) {
		return &metastore.InvalidError{Field: "archives", Value: "none or nil", Allowed: "at least one reader"}
	}
	for _, r := range readers {
		buffered := bufio.NewReader(r)
		for {
			c.archives++
			f := frameReader{r: buffered, number: c.archives}
			if err := c.readArchive(&f); err != nil {
				return err
			}
			c.bytes += f.size
			if _, err := buffered.Peek(1); err == io.EOF {
				break
			} else if err != nil {
				return f.readError(err)
			}
		}
	}
	return nil
}

func (c *chain) readArchive(f *frameReader) error {
	if err := f.readPreamble(); err != nil {
		return err
	}
	for first := true; ; first = false {
		kind, body, err := f.read()
		if err != nil {
			return err
		}
		d := codec.NewDecoder(body, errMalformed)
		accept := func() error { return nil } // runs if the frame is valid
		switch {
		case first && kind == frameHeader:
			h := readHeader(&d)
			accept = func() error { return c.begin(h) }
		case !first && kind == frameGroup:
			c.readGroup(&d)
		case !first && kind == frameBatches:
			accept = c.readBatches(&d)
		case !first && kind == frameEnd:
			c.readEnd(&d)
		default:
			d.Failf("unexpected kind %d", kind)
		}
		if err := d.End(); err != nil {
			return f.corrupt(err)
		}
		if err := accept(); err != nil || kind == frameEnd {
			return err
		}
	}
}

// find returns the topic with a name, or nil.
func (t *trailer) find(name string) *topicEnd {
	if i, ok := slices.BinarySearchFunc(t.topics, name, func(e topicEnd, name string) int { return strings.Compare(e.name, name) }); ok {
		return &t.topics[i]
	}
	return nil
}

// spans returns where the first n partitions of a topic ended. Unknown ones are empty.
func (t *trailer) spans(name string, incarnation storage.Incarnation, n int) ([]span, error) {
	spans := make([]span, n)
	switch e := t.find(name); {
	case e == nil:
	case e.incarnation != incarnation:
		return nil, fmt.Errorf("%w: %q has incarnation %v, and had %v in the previous backup", ErrRecreated, name, incarnation, e.incarnation)
	case len(e.partitions) > n:
		return nil, fmt.Errorf("%w: %q has %d partitions, and had %d in the previous backup", ErrGap, name, n, len(e.partitions))
	default:
		copy(spans, e.partitions)
	}
	return spans, nil
}

func (c *chain) begin(h header) error {
	if c.archives == 1 {
		c.incremental = h.parent != archiveID{}
	} else if h.parent != c.header.id {
		return fmt.Errorf("%w: archive %d, taken at %s, does not continue archive %d, taken at %s", ErrChain,
			c.archives, h.time.UTC().Format(time.RFC3339), c.archives-1, c.header.time.UTC().Format(time.RFC3339))
	}
	c.header, c.groups, c.seen = h, nil, make([][]extent, len(h.topics))
	for i, t := range h.topics {
		spans, err := c.trailer.spans(t.name, t.incarnation, len(t.from))
		if err != nil {
			return err
		}
		for p, from := range t.from {
			if from != spans[p].end.Offset && (c.archives > 1 || !c.incremental) {
				return fmt.Errorf("%w: archive %d continues %s/%d at offset %d instead of %d", ErrChain, c.archives, t.name, p, from, spans[p].end.Offset)
			}
			c.seen[i] = append(c.seen[i], extent{from, spans[p].start})
		}
	}
	return c.sink.begin(&c.header)
}

func (c *chain) readGroup(d *codec.Decoder) {
	g := readGroup(d)
	if g.topic >= len(c.seen) || len(g.offsets) != len(c.seen[g.topic]) {
		d.Failf("group %q does not match the header", g.group)
	}
	c.groups = append(c.groups, g)
}

// readBatches validates a frame of batches and returns the call that delivers it.
func (c *chain) readBatches(d *codec.Decoder) func() error {
	t, p, data := d.Uvarint(), d.Uvarint32(), d.Rest()
	if t >= uint64(len(c.seen)) || uint64(p) >= uint64(len(c.seen[t])) || len(data) == 0 {
		d.Failf("%d bytes for partition %d of topic %d", len(data), p, t)
		return nil
	}
	x := &c.seen[t][p]
	for rest := data; len(rest) > 0; {
		b, after, err := topic.ReadBatch(rest)
		if err != nil {
			d.Failf("%v", err)
			return nil
		}
		base := b.BaseOffset()
		if b.Kind() != topic.KindData || base < x.end || base > stage.MaxOffset-storage.Offset(b.Count()) {
			d.Failf("a batch of kind %d at offset %d follows offset %d", b.Kind(), base, x.end)
			return nil
		}
		if base > x.end && !c.header.topics[t].config.Compact {
			x.minStart = base
		}
		x.end, rest = base+storage.Offset(b.Count()), after
	}
	return func() error { return c.sink.batches(int(t), p, data, x.end) }
}

func (c *chain) readEnd(d *codec.Decoder) {
	c.trailer = readTrailer(d)
	matches := func(e topicEnd, t topicHeader) bool {
		return e.name == t.name && e.incarnation == t.incarnation && len(e.partitions) == len(t.from)
	}
	if c.trailer.id != c.header.id || !slices.EqualFunc(c.trailer.topics, c.header.topics, matches) {
		d.Failf("the end does not match the header")
		return
	}
	for i, e := range c.trailer.topics {
		for p, s := range e.partitions {
			x := c.seen[i][p]
			if s.start < x.minStart || s.end.Offset != max(x.end, s.start) || s.start > 0 && c.header.topics[i].config.Compact {
				d.Failf("%s/%d should hold offsets [%d, %d), and its batches end at %d", e.name, p, s.start, s.end.Offset, x.end)
			}
		}
	}
}
