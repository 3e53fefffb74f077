package slowdisk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// The part of FUSE protocol 7.31 that one file of a fixed size needs. See fuse(4).
const (
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opRelease     = 18
	opFsync       = 20
	opInit        = 26
	opInterrupt   = 36
	opBatchForget = 42

	initAsyncRead = 1 << 0
	initBigWrites = 1 << 5
	initAsyncDIO  = 1 << 15
	initMaxPages  = 1 << 22
	openDirectIO  = 1 << 0

	requestHeader  = 40 // length, opcode, request ID, node and caller
	transferHeader = 40 // handle, offset, size and flags of a read or write
	replyHeader    = 16 // length, error, request ID
)

const (
	maxTransfer = 1 << 20
	queueDepth  = 8 // requests that are served at once
)

var native = binary.NativeEndian

// A server presents an image as a FUSE file system whose root is a regular file.
type server struct {
	fuse, image *os.File
	pacer       pacer
	exited      atomic.Bool // the child has exited
}

// serve returns when the file system is unmounted, or the child exited without mounting it.
func (s *server) serve() error {
	var workers errgroup.Group
	for range queueDepth {
		workers.Go(s.work)
	}
	return workers.Wait()
}

func (s *server) work() error {
	memory, err := unix.Mmap(-1, 0, blockSize+maxTransfer, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer unix.Munmap(memory)

	// The data of a write lands on a block boundary, as direct I/O requires.
	request := memory[blockSize-requestHeader-transferHeader:]
	data := memory[blockSize:]

	for fd := int(s.fuse.Fd()); ; {
		switch _, err := unix.Read(fd, request); {
		case err == unix.ENODEV, err == unix.ECONNABORTED, err == unix.EPERM && s.exited.Load():
			return nil
		case err == unix.EPERM: // not mounted yet
			time.Sleep(5 * time.Millisecond)
			continue
		case err == unix.EINTR:
			continue
		case err != nil:
			return fmt.Errorf("read FUSE request: %w", err)
		}

		op := native.Uint32(request[4:])
		if op == opForget || op == opBatchForget || op == opInterrupt {
			continue // these have no reply
		}

		body, err := s.handle(op, request[requestHeader:], data)
		var errno unix.Errno
		if err != nil {
			body = nil
			if !errors.As(err, &errno) {
				errno = unix.EIO
			}
		}

		var header [replyHeader]byte
		native.PutUint32(header[0:], uint32(replyHeader+len(body)))
		native.PutUint32(header[4:], -uint32(errno))
		copy(header[8:], request[8:16])
		// A reply fails only if the request was aborted, which the next read reports.
		_, _ = unix.Writev(fd, [][]byte{header[:], body})
	}
}

// handle returns the body of the reply to a request. data holds the bytes of a write,
// and receives those of a read.
func (s *server) handle(op uint32, args, data []byte) ([]byte, error) {
	switch op {
	case opInit:
		reply := make([]byte, 64)
		native.PutUint32(reply[0:], 7)
		native.PutUint32(reply[4:], 31)
		native.PutUint32(reply[12:], initAsyncRead|initBigWrites|initAsyncDIO|initMaxPages)
		native.PutUint16(reply[16:], queueDepth) // asynchronous requests
		native.PutUint32(reply[20:], maxTransfer)
		native.PutUint16(reply[28:], maxTransfer/blockSize) // pages in a request
		return reply, nil

	case opGetattr:
		reply := make([]byte, 104)
		native.PutUint64(reply[0:], 1<<30) // seconds for which the attributes are valid
		native.PutUint64(reply[16:], 1)    // inode
		native.PutUint64(reply[24:], diskSize)
		native.PutUint32(reply[76:], unix.S_IFREG|0o600)
		native.PutUint32(reply[80:], 1) // links
		return reply, nil

	case opOpen:
		reply := make([]byte, 16)
		native.PutUint32(reply[8:], openDirectIO)
		return reply, nil

	case opRead, opWrite:
		offset := int64(native.Uint64(args[8:]))
		size := int(native.Uint32(args[16:]))
		if size > len(data) {
			return nil, unix.EINVAL
		}
		end := s.pacer.schedule(time.Now(), size)
		defer func() { time.Sleep(time.Until(end)) }()

		if op == opRead {
			_, err := s.image.ReadAt(data[:size], offset)
			return data[:size], err
		}

		_, err := s.image.WriteAt(data[:size], offset)
		reply := make([]byte, 8)
		native.PutUint32(reply, uint32(size))
		return reply, err

	case opFsync:
		return nil, unix.Fdatasync(int(s.image.Fd()))

	case opRelease:
		return nil, nil
	}
	return nil, unix.ENOSYS
}
