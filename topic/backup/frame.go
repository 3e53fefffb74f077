package backup

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// A frameWriter writes one backup. Calls of write may be concurrent.
type frameWriter struct {
	mu      sync.Mutex
	w       io.Writer
	version byte
	buf     []byte
	sum     uint32
	size    int64
	// withheld holds the end of an incomplete backup, until the first frame of the next pass is written with it.
	// A file whose writer stops between two passes is then truncated, and cannot pass for a complete backup.
	withheld []byte
}

// write writes a frame whose body is the concatenation of parts.
func (f *frameWriter) write(kind frameKind, parts ...[]byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	b := f.encode(kind, parts...)
	if f.withheld != nil {
		b = append(f.withheld, b...)
		f.withheld = nil
	}

	written, err := f.w.Write(b)
	if err == nil && written < len(b) {
		err = io.ErrShortWrite
	}
	return wrap(err, "write the backup")
}

// withhold is like write, but leaves the frame to the next pass. It must not be called concurrently.
func (f *frameWriter) withhold(kind frameKind, body []byte) {
	f.withheld = bytes.Clone(f.encode(kind, body))
}

// encode returns the next frame, which is valid until the next call.
func (f *frameWriter) encode(kind frameKind, parts ...[]byte) []byte {
	b := f.buf[:0]
	n := 0
	if f.size == 0 {
		b = append(append(b, magic...), f.version)
	}
	for _, p := range parts {
		n += len(p)
	}
	b = append(binary.LittleEndian.AppendUint32(b, uint32(n)), byte(kind))
	for _, p := range parts {
		b = append(b, p...)
	}

	f.sum = codec.UpdateChecksum(f.sum, b)
	f.buf = binary.LittleEndian.AppendUint32(b, f.sum)
	f.size += int64(len(f.buf))
	return f.buf
}

// A frameReader reads one backup.
type frameReader struct {
	r *bufio.Reader
	// skip, if not nil, advances r by n bytes. The batches are then not read.
	skip    func(n int64) error
	version byte
	number  int // in the chain, from 1
	body    bytes.Buffer
	sum     uint32
	at      int64 // where the current frame starts
	size    int64
}

func (f *frameReader) corrupt(cause error) error {
	return fmt.Errorf("%w %d at byte %d: %w", ErrCorrupt, f.number, f.at, cause)
}

func (f *frameReader) readError(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return f.corrupt(io.ErrUnexpectedEOF)
	}
	return wrap(err, "read backup %d", f.number)
}

func (f *frameReader) readPreamble() error {
	var b [len(magic) + 1]byte
	switch _, err := io.ReadFull(f.r, b[:]); {
	case err != nil:
		return f.readError(err)
	case string(b[:len(magic)]) != magic:
		return f.corrupt(errors.New("not a Stele backup"))
	case frameOrder[b[len(magic)]] == nil:
		return raftlog.Refused(fmt.Errorf("backup: backup %d has version %d, and this release reads up to %d: %w",
			f.number, b[len(magic)], version7, errors.ErrUnsupported))
	}
	f.version = b[len(magic)]
	f.sum = codec.Checksum(b[:])
	f.size = int64(len(b))
	return nil
}

// read returns the next frame. Its body is valid until the next call.
func (f *frameReader) read() (frameKind, []byte, error) {
	f.at = f.size
	var head [5]byte
	if _, err := io.ReadFull(f.r, head[:]); err != nil {
		return 0, nil, f.readError(err)
	}

	n := int64(binary.LittleEndian.Uint32(head[:]))
	if n > maxBody {
		return 0, nil, f.corrupt(fmt.Errorf("a frame of %d bytes", n))
	}
	if frameKind(head[4]) == frameBatches && f.skip != nil {
		return frameBatches, nil, f.skipBody(n)
	}

	f.body.Reset()
	if _, err := io.CopyN(&f.body, f.r, n+4); err != nil {
		return 0, nil, f.readError(err)
	}

	body := f.body.Bytes()[:n]
	sum := f.body.Bytes()[n:]
	if f.sum = codec.UpdateChecksum(codec.UpdateChecksum(f.sum, head[:]), body); f.sum != binary.LittleEndian.Uint32(sum) {
		return 0, nil, f.corrupt(errors.New("checksum mismatch"))
	}
	f.size += int64(len(head) + f.body.Len())
	return frameKind(head[4]), body, nil
}

// skipBody trusts the checksum of a frame, so that those of later frames can be checked.
func (f *frameReader) skipBody(n int64) error {
	var sum [4]byte
	err := f.skip(n)
	if err == nil {
		_, err = io.ReadFull(f.r, sum[:])
	}
	if err != nil {
		return f.readError(err)
	}
	f.sum = binary.LittleEndian.Uint32(sum[:])
	f.size += 5 + n + 4
	return nil
}
