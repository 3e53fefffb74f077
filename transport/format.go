package transport

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/stelelog/stele/internal/network/quiet"

	"github.com/stelelog/stele/internal/codec"
)

// Wire format. All integers are little-endian.
//
// A connection starts with handshake messages; see handshake_format.go. After that, both sides
// send frames:
//
//	 0        4      5        9
//	+--------+------+--------+----------------+
//	| length | kind | crc32c | payload        |
//	| u32    | u8   | u32    | length B       |
//	+--------+------+--------+----------------+
//
// crc32c covers bytes 0 to 4 and the payload. A checksum failure closes the connection, because
// the start of the next frame is then uncertain.
//
//	kind        payload
//	 1 message  the frame passed to Send
//	 2 identity the sender's new identity, encoded as in a hello
//	 3 request  id u64, timeout in us u64 (0: none), method u8 + B, request
//	 4 response id u64, response
//	 5 failure  id u64, outcome
//	 6 cancel   id u64
//	 7 open     timeout in us u64 (0: none), method u8 + B
//	 8 data     up to 64 KiB of a stream
//	 9 end      empty; the sender has no more data
//	10 finish   outcome of the stream's handler
//	11 ping     empty for keep-alive, or a receipt: bytes per second u32, or a quiet ping: depth u8
//
// A receipt says that more of a slow frame has arrived, and at what rate; see tcp_progress.go.
//
// A quiet ping asks for fewer pings, or agrees to them; see tcp_quiet.go. Its depth is 1 for deep, and 2 for light.
// Release 0.13.0 takes a light one for a keep-alive.
//
// An outcome is a status u8 (0 done, 1 handler error, 2 not executed), a code u8 + B, and a
// message that fills the rest of the payload. "u8 + B" is a length byte followed by that many
// bytes.

const (
	frameHeaderSize = 9
	// maxData is the maximum stream payload per frame, in bytes.
	maxData = 64 << 10
	// maxShort bounds the length in bytes of method names, error codes, names and addresses.
	maxShort = 255
	// maxMessage bounds the length of an error message.
	maxMessage = 4 << 10
	// requestFields bounds the size of a request's fields before its body.
	requestFields = 8 + 8 + 1 + maxShort
)

// All decoding errors match errFormat.
var (
	errFormat   = errors.New("transport: malformed data")
	errChecksum = fmt.Errorf("%w: checksum mismatch", errFormat)
	errMagic    = fmt.Errorf("%w: unrecognized protocol", errFormat)
)

type frameKind uint8

const (
	frameMessage frameKind = iota + 1
	frameIdentity
	frameRequest
	frameResponse
	frameFailure
	frameCancel
	frameOpen
	frameData
	frameEnd
	frameFinish
	framePing
	numFrameKinds
)

// appendFrameHeader appends the header of a frame whose payload is prefix followed by body.
func appendFrameHeader(dst []byte, kind frameKind, prefix, body []byte) []byte {
	start := len(dst)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(prefix)+len(body)))
	dst = append(dst, byte(kind))
	sum := codec.Checksum(dst[start:])
	sum = codec.UpdateChecksum(sum, prefix)
	sum = codec.UpdateChecksum(sum, body)
	return binary.LittleEndian.AppendUint32(dst, sum)
}

func appendFrame(dst []byte, kind frameKind, prefix, body []byte) []byte {
	dst = appendFrameHeader(dst, kind, prefix, body)
	return append(append(dst, prefix...), body...)
}

// parseFrameHeader validates a header and returns the frame's kind and payload length.
func parseFrameHeader(h []byte, limit int) (frameKind, int, error) {
	n := binary.LittleEndian.Uint32(h)
	kind := frameKind(h[4])
	switch {
	case kind == 0 || kind >= numFrameKinds:
		return kind, 0, fmt.Errorf("%w: frame kind %d", errFormat, kind)
	case uint64(n) > uint64(limit):
		return kind, 0, fmt.Errorf("%w: frame of %d bytes, at most %d", errFormat, n, limit)
	}
	return kind, int(n), nil
}

func frameChecksumOK(h, payload []byte) bool {
	sum := codec.UpdateChecksum(codec.Checksum(h[:5]), payload)
	return sum == binary.LittleEndian.Uint32(h[5:])
}

// decodeFrame decodes exactly one frame. The payload aliases b.
func decodeFrame(b []byte, limit int) (frameKind, []byte, error) {
	if len(b) < frameHeaderSize {
		return 0, nil, fmt.Errorf("%w: frame of %d bytes", errFormat, len(b))
	}

	kind, n, err := parseFrameHeader(b, limit)
	payload := b[frameHeaderSize:]
	switch {
	case err != nil:
		return 0, nil, err
	case n != len(payload):
		return 0, nil, fmt.Errorf("%w: payload has %d bytes, but the header says %d", errFormat, len(payload), n)
	case !frameChecksumOK(b, payload):
		return 0, nil, errChecksum
	}
	return kind, payload, nil
}

// readFrame reads one frame into a fresh buffer.
func readFrame(r io.Reader, h *[frameHeaderSize]byte, limit int) (frameKind, []byte, error) {
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return 0, nil, err
	}
	kind, n, err := parseFrameHeader(h[:], limit)
	if err != nil {
		return 0, nil, err
	}

	payload, err := readPayload(r, n)
	if err != nil {
		return 0, nil, err
	}
	if !frameChecksumOK(h[:], payload) {
		return 0, nil, errChecksum
	}
	return kind, payload, nil
}

// skipRequest reads a request frame without keeping it, and returns its ID. n is the length of its
// payload, and at least that of the ID.
func skipRequest(r *bufio.Reader, n int) (id uint64, err error) {
	var h [frameHeaderSize + 8]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return 0, err
	}

	sum := codec.UpdateChecksum(codec.Checksum(h[:5]), h[frameHeaderSize:])
	for n -= 8; n > 0; {
		part, err := r.Peek(min(n, r.Size()))
		if err != nil {
			return 0, err
		}
		sum = codec.UpdateChecksum(sum, part)
		n -= len(part)
		_, _ = r.Discard(len(part)) // it is buffered
	}

	if sum != binary.LittleEndian.Uint32(h[5:]) {
		return 0, errChecksum
	}
	return binary.LittleEndian.Uint64(h[frameHeaderSize:]), nil
}

// peekResponseID returns the call ID of the next frame, or 0 if that is no response. It leaves
// errors to readFrame, which also verifies the checksum.
func peekResponseID(r *bufio.Reader) uint64 {
	h, err := r.Peek(frameHeaderSize)
	if err != nil || frameKind(h[4]) != frameResponse || binary.LittleEndian.Uint32(h) < 8 {
		return 0
	}

	h, err = r.Peek(frameHeaderSize + 8)
	if err != nil {
		return 0
	}
	return binary.LittleEndian.Uint64(h[frameHeaderSize:])
}

// readPayload reads n bytes. It allocates at most 1 MiB up front and then at most four times
// what has arrived, so a corrupt length cannot exhaust memory.
func readPayload(r io.Reader, n int) ([]byte, error) {
	if n == 0 {
		return nil, nil
	}

	b := make([]byte, min(n, 1<<20))
	for have := 0; ; {
		m, err := io.ReadFull(r, b[have:])
		if err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		have += m
		if have == n {
			return b, nil
		}

		grown := make([]byte, min(n, 4*have))
		copy(grown, b)
		b = grown
	}
}

func appendRequest(dst []byte, id uint64, timeout time.Duration, method string) []byte {
	dst = binary.LittleEndian.AppendUint64(dst, id)
	return appendOpen(dst, timeout, method)
}

// request is a decoded request. Its body aliases the payload.
type request struct {
	id      uint64
	timeout time.Duration
	method  string
	body    []byte
}

func decodeRequest(b []byte) (request, error) {
	d := newDecoder(b)
	r := request{id: d.Fixed64(), timeout: d.micros(), method: d.short()}
	r.body = d.Rest()
	return r, d.End()
}

// appendOpen appends a timeout and a method. It rounds the timeout up, because 0 means none.
func appendOpen(dst []byte, timeout time.Duration, method string) []byte {
	micros := (max(timeout, 0) + time.Microsecond - 1) / time.Microsecond
	dst = binary.LittleEndian.AppendUint64(dst, uint64(micros))
	return appendShort(dst, method)
}

func decodeOpen(b []byte) (timeout time.Duration, method string, err error) {
	d := newDecoder(b)
	timeout = d.micros()
	method = d.short()
	return timeout, method, d.End()
}

func appendID(dst []byte, id uint64) []byte { return binary.LittleEndian.AppendUint64(dst, id) }

// decodeID splits a payload into its leading call ID and the rest.
func decodeID(b []byte) (id uint64, rest []byte, err error) {
	d := newDecoder(b)
	id = d.Fixed64()
	rest = d.Rest()
	return id, rest, d.End()
}

const receiptSize = 4

func appendReceipt(dst []byte, bytesPerSecond int) []byte {
	return binary.LittleEndian.AppendUint32(dst, uint32(min(bytesPerSecond, math.MaxInt32)))
}

// decodeReceipt reports whether the payload of a ping is a receipt. Any other payload is a keep-alive.
func decodeReceipt(b []byte) (bytesPerSecond int, ok bool) {
	if len(b) != receiptSize {
		return 0, false
	}
	rate := binary.LittleEndian.Uint32(b)
	return int(rate), rate <= math.MaxInt32
}

// The payloads of quiet pings.
const (
	deepPing  = "\x01"
	lightPing = "\x02"
)

// keepAlive returns the payload of a ping that is no receipt.
func keepAlive(depth quiet.Depth) []byte {
	switch depth {
	case quiet.Deep:
		return []byte(deepPing)
	case quiet.Light:
		return []byte(lightPing)
	default:
		return nil
	}
}

// decodeKeepAlive is the inverse of keepAlive. It takes an unknown payload for an ordinary ping.
func decodeKeepAlive(payload []byte) quiet.Depth {
	switch string(payload) {
	case deepPing:
		return quiet.Deep
	case lightPing:
		return quiet.Light
	}
	return quiet.Awake
}

type outcomeStatus uint8

const (
	statusDone outcomeStatus = iota
	statusFailed
	statusNotExecuted
)

// outcome is the result of a handler.
type outcome struct {
	status        outcomeStatus
	code, message string
}

// outcomeOf converts a handler's error, which may be nil, to an outcome.
func outcomeOf(err error) outcome {
	if err == nil {
		return outcome{}
	}
	result := RemoteErrorOf(err)
	return outcome{status: statusFailed, code: result.Code, message: result.Message}
}

// err returns the error that the caller sees, or nil on success.
func (o outcome) err() error {
	switch o.status {
	case statusDone:
		return nil
	case statusNotExecuted:
		return fmt.Errorf("%w: %s", ErrUnreachable, o.message)
	}
	return &RemoteError{Code: o.code, Message: o.message}
}

func appendOutcome(dst []byte, o outcome) []byte {
	dst = append(dst, byte(o.status))
	dst = appendShort(dst, o.code)
	return append(dst, o.message[:min(len(o.message), maxMessage)]...)
}

func decodeOutcome(b []byte) (outcome, error) {
	d := newDecoder(b)
	var o outcome
	if v := d.Take(1); v != nil {
		o.status = outcomeStatus(v[0])
	}
	o.code = d.short()
	o.message = string(d.Rest())

	if o.status > statusNotExecuted {
		return o, fmt.Errorf("%w: outcome status %d", errFormat, o.status)
	}
	return o, d.End()
}

// appendShort appends a length-prefixed string, truncated to maxShort bytes.
func appendShort(dst []byte, s string) []byte {
	s = s[:min(len(s), maxShort)]
	dst = append(dst, byte(len(s)))
	return append(dst, s...)
}

// decoder reads the fields of a frame.
type decoder struct{ codec.Decoder }

func newDecoder(b []byte) decoder { return decoder{codec.NewDecoder(b, errFormat)} }

// micros decodes a timeout in microseconds. A value that overflows a Duration is an error.
func (d *decoder) micros() time.Duration {
	n := d.Fixed64()
	if n > uint64(1<<63-1)/uint64(time.Microsecond) {
		d.Failf("timeout of %d microseconds", n)
		return 0
	}
	return time.Duration(n) * time.Microsecond
}

func (d *decoder) short() string { return string(d.Take(uint64(d.Byte()))) }
