package main

import (
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sync/errgroup"
)

// limits measures the machine's disk, memory and loopback network.
func (r *run) limits(ctx context.Context) error {
	if err := r.disk(ctx); err != nil {
		return err
	}
	r.Duration = min(r.Duration, 2*time.Second) // for each figure
	if err := r.diskLimits(); err != nil {
		return err
	}
	r.memoryLimits()
	return r.networkLimits()
}

// repeat calls f for the cell's duration, or until it returns io.EOF. It adds each
// call's latency to h and returns the calls per second.
func (r *run) repeat(h *histogram, f func() error) (float64, error) {
	start := time.Now()
	calls := 0
	for last := start; last.Sub(start) < r.Duration; calls++ {
		if err := f(); err == io.EOF {
			break
		} else if err != nil {
			return 0, err
		}
		now := time.Now()
		h.add(now.Sub(last))
		last = now
	}
	return float64(calls) / time.Since(start).Seconds(), nil
}

func (r *run) setQuantiles(name string, h *histogram) {
	r.Extra[name+"_p50_us"] = h.quantile(.5)
	r.Extra[name+"_p99_us"] = h.quantile(.99)
}

// A diskTest writes files concurrently, with a sync after each block.
type diskTest struct {
	name, rateKey string
	files         int
	overwrite     bool // write each file once beforehand
	flags         int
}

func (r *run) diskLimits() error {
	for _, block := range []struct {
		name string
		size int
	}{{"4k", 4 << 10}, {"64k", 64 << 10}, {"1m", mib}} {
		for _, test := range []diskTest{
			{"fallocated_fdatasync_" + block.name, "_mb_s", 1, false, 0},
			{"overwrite_fdatasync_" + block.name, "_mb_s", 1, true, 0},
			{"odirect_overwrite_fdatasync_" + block.name, "_mb_s", 1, true, openDirect},
			{fmt.Sprintf("three_files_parallel_fdatasync_%dk", block.size>>10), "_mb_s_total", 3, true, 0},
		} {
			if err := r.runDiskTest(test, block.size); err != nil {
				return fmt.Errorf("%s: %w", test.name, err)
			}
		}
	}
	return nil
}

func (r *run) runDiskTest(test diskTest, blockSize int) error {
	size := max(r.LoadBytes, mib)
	var files []*os.File
	for i := range test.files {
		f, err := os.OpenFile(fmt.Sprintf("%s/file%d", r.dir, i), os.O_RDWR|os.O_CREATE|test.flags, 0o644)
		if err != nil {
			return err
		}
		defer os.Remove(f.Name())
		defer f.Close()

		if err := preallocate(f, size); err != nil {
			return err
		}
		fill := alignedBlock(mib)
		for offset := int64(0); test.overwrite && offset < size; offset += mib {
			if _, err := f.WriteAt(fill, offset); err != nil {
				return err
			}
		}
		if err := f.Sync(); err != nil {
			return err
		}
		files = append(files, f)
	}

	var h histogram
	var writers errgroup.Group
	rates := make([]float64, len(files))
	block := alignedBlock(blockSize)
	for i, f := range files {
		writers.Go(func() (err error) {
			var offset int64
			rates[i], err = r.repeat(&h, func() error {
				if offset >= size {
					offset = 0
					if !test.overwrite {
						return io.EOF
					}
				}

				if _, err := f.WriteAt(block, offset); err != nil {
					return err
				}
				offset += int64(blockSize)
				return syncData(f)
			})
			return err
		})
	}
	err := writers.Wait()

	for _, rate := range rates {
		r.Extra[test.name+test.rateKey] += rate * float64(blockSize) / 1e6
	}
	r.setQuantiles(test.name, &h)
	return err
}

// alignedBlock returns random bytes at an address that suits direct I/O.
func alignedBlock(size int) []byte {
	const alignment = 4096
	b := randomValues(size+alignment, 1)[0]
	return b[-uintptr(unsafe.Pointer(&b[0]))%alignment:][:size]
}

func (r *run) memoryLimits() {
	// rate returns calls of f per second. It reads the clock once per batch.
	rate := func(batch int, f func()) float64 {
		batches, _ := r.repeat(new(histogram), func() error {
			for range batch {
				f()
			}
			return nil
		})
		return batches * float64(batch)
	}
	for name, size := range map[string]int{"64m": 64 * mib, "32k": 32 << 10} {
		b := randomValues(size, 2)
		r.Extra["memcpy_"+name+"_mb_s"] = rate(max(1, 4*mib/size), func() { copy(b[0], b[1]) }) * float64(size) / 1e6
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	for _, size := range []int{128, 1024, 65536} {
		b := make([]byte, size)
		r.Extra[fmt.Sprintf("crc32c_%d_mb_s", size)] = rate(1000, func() { crc32.Checksum(b, table) }) * float64(size) / 1e6
	}
	ping := make(chan struct{})
	pong := make(chan struct{})
	defer close(ping)
	go func() {
		for range ping {
			pong <- struct{}{}
		}
	}()
	r.Extra["chan_pingpong_ns"] = 1e9 / rate(1000, func() { ping <- struct{}{}; <-pong })
}

func (r *run) networkLimits() error {
	var h histogram
	_, err := r.exchange(&h, 128, func(c net.Conn) { io.Copy(c, c) }, true)
	if err != nil {
		return err
	}
	r.setQuantiles("tcp_rtt", &h)
	const size = 256 << 10
	rate, err := r.exchange(new(histogram), size, func(c net.Conn) {
		for b := make([]byte, size); ; {
			if _, err := io.ReadFull(c, b); err != nil {
				return
			}
		}
	}, false)
	r.Extra["tcp_stream_mb_s"] = rate * size / 1e6
	return err
}

// exchange repeatedly sends a message to a loopback server and, if echo is set, reads
// it back. It returns messages per second.
func (r *run) exchange(h *histogram, size int, serve func(net.Conn), echo bool) (float64, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer listener.Close()
	go func() {
		if c, err := listener.Accept(); err == nil {
			defer c.Close()
			serve(c)
		}
	}()
	c, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		return 0, err
	}
	defer c.Close()
	message := make([]byte, size)
	return r.repeat(h, func() error {
		_, err := c.Write(message)
		if err == nil && echo {
			_, err = io.ReadFull(c, message)
		}
		return err
	})
}
