// go-redis and Redigo, with the arguments and output that e2e/client_matrix.rs describes.
package main

import (
	"fmt"
	"log"
	"os"
	"time"

	"github.com/FZambia/sentinel"
	redigo "github.com/gomodule/redigo/redis"
	"github.com/mna/redisc"
	goredis "gopkg.in/redis.v5"
)

const (
	timeout  = 2 * time.Second
	interval = 50 * time.Millisecond
)

type setter func(key string, number int) error

var redigoTimeouts = []redigo.DialOption{
	redigo.DialConnectTimeout(timeout),
	redigo.DialReadTimeout(timeout),
}

func main() {
	name, addresses := os.Args[1], os.Args[2:]
	set := map[string]func([]string) setter{
		"go-redis/sentinel": goRedisSentinel,
		"go-redis/cluster":  goRedisCluster,
		"redigo/sentinel":   redigoSentinel,
		"redigo/cluster":    redigoCluster,
	}[name](addresses)
	for number := 0; ; number++ {
		if err := set(fmt.Sprintf("%s:%d", name, number), number); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok", number)
		}
		time.Sleep(interval)
	}
}

func goRedisSentinel(addresses []string) setter {
	client := goredis.NewFailoverClient(&goredis.FailoverOptions{
		MasterName: "mymaster", SentinelAddrs: addresses, ReadTimeout: timeout,
	})
	return func(key string, number int) error { return client.Set(key, number, 0).Err() }
}

func goRedisCluster(addresses []string) setter {
	client := goredis.NewClusterClient(&goredis.ClusterOptions{Addrs: addresses, ReadTimeout: timeout})
	return func(key string, number int) error { return client.Set(key, number, 0).Err() }
}

func redigoSentinel(addresses []string) setter {
	sentinels := &sentinel.Sentinel{Addrs: addresses, MasterName: "mymaster", Dial: redigoDial}
	pool := &redigo.Pool{MaxIdle: 1, Dial: func() (redigo.Conn, error) {
		master, err := sentinels.MasterAddr()
		if err != nil {
			return nil, err
		}
		return redigoDial(master)
	}}
	return redigoSetter(pool.Get)
}

func redigoCluster(addresses []string) setter {
	cluster := &redisc.Cluster{StartupNodes: addresses, DialOptions: redigoTimeouts}
	if err := cluster.Refresh(); err != nil {
		log.Fatal(err)
	}
	set := redigoSetter(cluster.Get)
	return func(key string, number int) error {
		err := set(key, number)
		// By itself redisc refreshes its slot map only after MOVED.
		if err != nil {
			return fmt.Errorf("%w (refresh: %v)", err, cluster.Refresh())
		}
		return nil
	}
}

func redigoDial(address string) (redigo.Conn, error) {
	return redigo.Dial("tcp", address, redigoTimeouts...)
}

func redigoSetter(get func() redigo.Conn) setter {
	return func(key string, number int) error {
		conn := get()
		defer conn.Close()
		_, err := conn.Do("SET", key, number)
		return err
	}
}
