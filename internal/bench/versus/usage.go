package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"
)

const mib = 1 << 20

// usage holds resource counters, or their change over an interval. Counters that
// the operating system does not provide are zero.
type usage struct {
	seconds       float64
	cpu           float64 // seconds used by this process
	busy, steal   float64 // CPU seconds of the machine
	read, written float64 // storage bytes of this process
	device        float64 // bytes written to the device by all processes
	parent        float64 // CPU seconds of the parent process, which serves a limited disk
}

var processStart = time.Now()

// readUsage returns the current counters, with those of the device that holds dir.
func readUsage(dir string) usage {
	u := usage{
		seconds: time.Since(processStart).Seconds(),
		cpu:     processCPU(),
		read:    procField("/proc/self/io", "read_bytes:", 1),
		written: procField("/proc/self/io", "write_bytes:", 1),
		device:  deviceWrites(dir),
	}
	if ticks := procLine("/proc/stat", "cpu "); len(ticks) > 8 {
		u.busy = (ticks[1] + ticks[2] + ticks[3] + ticks[6] + ticks[7]) / 100 // user, nice, system, irq, softirq
		u.steal = ticks[8] / 100
	}
	if ticks := procLine("/proc/"+strconv.Itoa(os.Getppid())+"/stat", ""); len(ticks) > 14 {
		u.parent = (ticks[13] + ticks[14]) / 100 // user, system
	}
	return u
}

// plus returns u + sign*v.
func (u usage) plus(sign float64, v usage) usage {
	return usage{
		u.seconds + sign*v.seconds, u.cpu + sign*v.cpu, u.busy + sign*v.busy, u.steal + sign*v.steal,
		u.read + sign*v.read, u.written + sign*v.written, u.device + sign*v.device, u.parent + sign*v.parent,
	}
}

// startMeter returns a function that reports the usage since the call.
func startMeter(dir string) func() usage {
	start := readUsage(dir)
	return func() usage { return readUsage(dir).plus(-1, start) }
}

// percentOfMachine converts CPU seconds to a share of all cores during u.
func (u usage) percentOfMachine(cpu float64) float64 {
	return cpu / u.seconds / float64(runtime.NumCPU()) * 100
}

// procLine returns the fields of the first line that starts with prefix. Fields that
// are not numbers are zero.
func procLine(file, prefix string) (fields []float64) {
	data, _ := os.ReadFile(file)
	for line := range strings.Lines(string(data)) {
		if strings.HasPrefix(line, prefix) {
			for field := range strings.FieldsSeq(line) {
				n, _ := strconv.ParseFloat(field, 64)
				fields = append(fields, n)
			}
			break
		}
	}
	return fields
}

func procField(file, prefix string, i int) float64 {
	if fields := procLine(file, prefix); i < len(fields) {
		return fields[i]
	}
	return 0
}

func rssMiB() float64     { return procField("/proc/self/status", "VmRSS:", 1) / 1024 }
func peakRSSMiB() float64 { return procField("/proc/self/status", "VmHWM:", 1) / 1024 }
func resetPeakRSS()       { _ = os.WriteFile("/proc/self/clear_refs", []byte("5"), 0) }

// forEachFile calls f for each regular file below dir. It ignores files that are
// removed meanwhile.
func forEachFile(dir string, f func(path string) error) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			err = f(path)
		}
		if os.IsNotExist(err) {
			return nil
		}
		return err
	})
}
