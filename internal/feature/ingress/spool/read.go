package spool

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/storage"
)

// Open reads the spool in cfg.Dir, if there is one. It leaves no file open.
func Open(cfg Config) (*Spool, error) {
	s := &Spool{cfg: cfg}
	s.mu.queues = map[ext.Partition]*queue{}
	s.mu.progress = map[ext.Partition]uint64{}
	s.mu.topics = map[storage.Incarnation]int64{}
	// Sequence numbers start at the current time, so that a directory that lost its last writes
	// or was restored from a copy does not reuse any. Targets would take the new records for
	// duplicates.
	s.mu.issued = uint64(max(cfg.Clock.Now().UnixNano(), 0))
	if err := s.list(); err != nil {
		return nil, err
	}

	found := map[ext.Partition][]ref{}
	settled := map[ext.Partition]uint64{}
	for i, seg := range s.writer.segments {
		items, err := s.recover(seg, i == len(s.writer.segments)-1)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", seg.path, err)
		}
		for _, p := range items {
			s.mu.issued = max(s.mu.issued, p.Mark.Sequence)
			if len(p.Batch) == 0 {
				settled[p.To] = max(settled[p.To], p.Mark.Sequence)
			} else {
				found[p.To] = append(found[p.To], p.in(seg))
			}
		}
	}

	for to, refs := range found {
		slices.SortFunc(refs, func(a, b ref) int {
			return cmp.Or(cmp.Compare(a.sequence, b.sequence), cmp.Compare(a.segment.number, b.segment.number))
		})
		last := settled[to]
		for _, r := range refs {
			if r.sequence > last { // use the first copy of a moved item: only that one is known to be synced
				s.chargeLocked(to, int(r.size), 1)
				q := s.mu.queues[to]
				q.refs = append(q.refs, r.count(1))
				last = r.sequence
			}
		}
	}

	s.opened = s.mu.issued
	s.mu.inherited = s.mu.size
	return s, nil
}

func (p placed) in(seg *segment) ref {
	return ref{p.Mark.Sequence, seg, uint32(p.offset), uint32(len(p.Batch)), codec.Checksum(p.Batch)}
}

// list finds the segments and the stream.
func (s *Spool) list() error {
	names, err := s.cfg.FS.List(s.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	// A new spool gets a random stream. Existing segments keep theirs, by which the targets recognize duplicates.
	binary.LittleEndian.PutUint64(s.stream[:], s.cfg.Rand())
	binary.LittleEndian.PutUint64(s.stream[8:], s.cfg.Rand())

	slices.Sort(names)
	for _, name := range names {
		switch stream, number, ok := parseName(name); {
		case strings.HasSuffix(name, corruptSuffix):
			s.corrupt++
		case ok && len(s.writer.segments) > 0 && stream != s.stream:
			return fmt.Errorf("%s holds files of two nodes: %x and %x", s.cfg.Dir, s.stream[:], stream[:])
		case ok:
			s.stream = stream
			s.mu.issued = max(s.mu.issued, number)
			s.writer.segments = append(s.writer.segments, &segment{path: s.cfg.FS.PathJoin(s.cfg.Dir, name), number: number})
		}
	}
	return nil
}

// recover returns the intact items of a segment. It syncs the last segment, since a
// process that was killed may not have.
func (s *Spool) recover(seg *segment, last bool) ([]placed, error) {
	f, err := s.cfg.FS.OpenReadWrite(seg.path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(f)
	if err != nil {
		return nil, err
	}

	c, err := decodeSegment(seg.number, data)
	if err != nil {
		return nil, err
	}

	// A crash can tear only the last frame of the last segment. Anything else is the loss of synced data.
	seg.size = c.end
	seg.corrupt = c.gaps || (c.torn && !last)
	if seg.corrupt {
		s.corrupt++
		s.cfg.Logger.Error("corrupt ingress file; undelivered records in its damaged part are lost", zap.String("file", seg.path))
	}

	if !last {
		return c.items, nil
	}

	// The torn write must go, or it would count as corruption once another segment follows.
	if c.torn {
		s.cfg.Logger.Warn("dropping an incomplete write", zap.String("file", seg.path), zap.Int("offset", c.end))
		err = s.cfg.FS.Truncate(seg.path, int64(c.end))
	}
	return c.items, errors.Join(err, f.Sync(), syncDir(s.cfg.FS, s.cfg.Dir))
}

// read returns the verified items of refs.
func (s *Spool) read(to ext.Partition, refs []ref) (items []copystate.Item, err error) {
	for len(items) < len(refs) {
		seg := refs[len(items)].segment
		f, err := s.cfg.FS.Open(seg.path)
		if err != nil {
			return nil, err
		}

		for i := len(items); err == nil && i < len(refs) && refs[i].segment == seg; i++ {
			r := refs[i]
			batch := make([]byte, refs[i].size)
			if n, failed := f.ReadAt(batch, int64(r.offset)); n < len(batch) {
				err = failed
			} else if codec.Checksum(batch) != r.sum {
				err = fmt.Errorf("corruption at offset %d; a restart skips the damaged records", r.offset)
			}
			items = append(items, copystate.Item{To: to, Mark: copystate.Mark{Sequence: r.sequence}, Batch: batch})
		}

		if err = errors.Join(err, f.Close()); err != nil {
			return nil, fmt.Errorf("%s: %w", seg.path, err)
		}
	}
	return items, nil
}
